//! Sends events to HTTP endpoints, such as a chat service or a pager.

use std::path::PathBuf;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use hmac::{Hmac, KeyInit as _, Mac as _};
use reqwest::{Method, StatusCode};
use sha2::Sha256;

use super::{DeliveryError, read, read_first_line, read_login};
use quorate_wire::http::{HttpClient, HttpRequest, RESPONSE_BYTES_MAX, Response, Secrets, parse_headers};

/// One webhook request.
#[derive(Debug, Clone, Default)]
pub struct Message {
    pub url: String,
    /// The idempotency key. It stays the same when the event is delivered again.
    pub key: String,
    pub body: Vec<u8>,
    /// A file whose first line is the key with which the body is signed.
    pub secret: Option<PathBuf>,
    /// The CA file with which the receiver's certificate is verified.
    pub ca: Option<PathBuf>,
}

/// The client of one webhook, with the headers that it adds to each message.
pub struct WebhookClient {
    http: HttpClient,
    headers: Vec<(String, String)>,
    headers_file: Option<PathBuf>,
    login_file: Option<PathBuf>,
}

/// Sends a message without further headers. Any 2xx status is a success.
pub async fn post(message: Message) -> Result<(), String> {
    WebhookClient::new(Vec::new(), None, None).post(message).await.map_err(|error| error.why)
}

impl WebhookClient {
    /// Returns a client. `headers_file` has lines of `Name: value`, and `login_file` has `NAME:PASSWORD` for
    /// basic authentication.
    pub fn new(
        headers: Vec<(String, String)>,
        headers_file: Option<PathBuf>,
        login_file: Option<PathBuf>,
    ) -> Self {
        Self { http: HttpClient::external(), headers, headers_file, login_file }
    }

    /// Sends a message. Any 2xx status is a success.
    pub async fn post(&self, message: Message) -> Result<(), DeliveryError> {
        let Message { url, key, body, secret, ca } = message;
        let mut secrets = Secrets::default();
        secrets.add_url(&url);
        secrets.add_keys_in(&String::from_utf8_lossy(&body));
        let mut headers = vec![
            ("content-type".to_owned(), "application/json".to_owned()),
            ("idempotency-key".to_owned(), key),
        ];
        headers.extend(self.custom_headers(&mut secrets).await?);
        if let Some(file) = secret {
            let signed = signature(read_first_line(&file).await?.as_bytes(), &body);
            headers.push(("x-hub-signature-256".to_owned(), signed));
        }
        let request = HttpRequest { method: Method::POST, url, headers, body, ca, most: RESPONSE_BYTES_MAX };
        let Response { answer, retry_after } = self.http.send(request).await?;
        if answer.status.is_success() {
            return Ok(());
        }
        let is_permanent = retry_after.is_none() && is_permanent(answer.status);
        Err(DeliveryError { why: answer.describe(&secrets), is_permanent, retry_after })
    }

    async fn custom_headers(&self, secrets: &mut Secrets) -> Result<Vec<(String, String)>, String> {
        let mut headers = self.headers.clone();
        if let Some(file) = &self.headers_file {
            let parsed = parse_headers(&read(file, quorate_wire::text_file::read).await?);
            headers.extend(parsed.map_err(|why| format!("{}: {why}", file.display()))?);
        }
        headers.iter().for_each(|(_, value)| secrets.add(value));
        if let Some(file) = &self.login_file {
            let (name, password) = read_login(file).await?;
            let login = format!("{name}:{password}");
            secrets.add_login(&login);
            headers.push(("authorization".to_owned(), format!("Basic {}", BASE64_STANDARD.encode(login))));
        }
        Ok(headers)
    }
}

/// Returns whether the receiver would reject the same request again. A redirect gets here only if it is not
/// followed.
fn is_permanent(status: StatusCode) -> bool {
    let is_transient =
        matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_EARLY | StatusCode::TOO_MANY_REQUESTS);
    (status.is_client_error() || status.is_redirection()) && !is_transient
}

/// Signs a body the way GitHub signs its webhooks, which many receivers can verify.
fn signature(secret: &[u8], body: &[u8]) -> String {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC accepts a key of any length");
    mac.update(body);
    let sum: String = mac.finalize().into_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256={sum}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `printf 'Hello, World!' | openssl dgst -sha256 -hmac "It's a Secret to Everybody"`.
    #[test]
    fn the_signature_matches_openssl() {
        let signed = signature(b"It's a Secret to Everybody", b"Hello, World!");
        assert_eq!(signed, "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17");
    }
}
