//! Protection against cross-site request forgery (CSRF) and DNS rebinding.
//!
//! A browser truthfully reports which site a request originates from (`Origin`, `Sec-Fetch-Site`) and which
//! host it addressed (`Host`). Another site can submit a form to this port, but cannot send JSON. It can also
//! point its own DNS name at this node's address, which only the `Host` header reveals.

use std::{net::IpAddr, sync::Arc};

use axum::{
    extract::{Request, State},
    http::{HeaderMap, HeaderName, Method, StatusCode, header, request::Parts},
    middleware::Next,
    response::{IntoResponse, Response},
};

use super::{HttpState, error::HttpError};

/// Middleware that rejects cross-site requests to the JSON API.
pub async fn guard(State(state): State<Arc<HttpState>>, request: Request, next: Next) -> Response {
    let authority = request.uri().authority().map(ToString::to_string);
    match admit(request.method(), request.headers(), authority.as_deref(), &state.names) {
        Ok(()) => next.run(request).await,
        Err(why) => HttpError::new(StatusCode::FORBIDDEN, "FOREIGN_SITE", why).into_response(),
    }
}

/// Accepts a request if it comes from this node's own web UI or from a client that is not a browser.
/// `authority` is HTTP/2's replacement for `Host`.
pub fn admit(
    method: &Method,
    headers: &HeaderMap,
    authority: Option<&str>,
    names: &[String],
) -> Result<(), String> {
    let text = |name: HeaderName| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    let host = text(header::HOST).or(authority);
    if let Some(host) = host.map(without_port)
        && !is_own(host, names)
    {
        return Err(format!(
            "this node is not known as `{host}`: use its IP address, or add the name to \
             `listen.http_names`"
        ));
    }
    if *method == Method::GET || *method == Method::HEAD {
        return Ok(());
    }
    let fetch_site = text(HeaderName::from_static("sec-fetch-site"));
    if let Some(origin) = text(header::ORIGIN) {
        let site = origin.split_once("://").map(|(_, site)| site);
        // A reverse proxy may rewrite `Host`. The origin is then accepted if the browser reports it as
        // same-origin (which it does only on HTTPS and loopback), or if the configuration lists it.
        let is_listed = |site| names.iter().any(|name| name.eq_ignore_ascii_case(without_port(site)));
        if site != host && fetch_site != Some("same-origin") && !site.is_some_and(is_listed) {
            return Err(format!(
                "changes from the origin {origin} are not allowed; if it is a proxy in front of this \
                 node, add its name to `listen.http_names`"
            ));
        }
    }
    if let Some(from @ ("cross-site" | "same-site")) = fetch_site {
        return Err(format!("changes from another site ({from}) are not allowed"));
    }
    let kind = text(header::CONTENT_TYPE).unwrap_or_default();
    match kind.split(';').next().unwrap_or_default().trim().eq_ignore_ascii_case("application/json") {
        true => Ok(()),
        false => {
            Err("send `Content-Type: application/json`; it is required to block cross-site form submissions"
                .to_owned())
        }
    }
}

/// Returns whether a browser addressed another host than the request names, which shows that a reverse proxy
/// passed it on.
pub(crate) fn is_rewritten(request: &Parts) -> bool {
    let text = |name| request.headers.get(name).and_then(|value| value.to_str().ok());
    let host = text(header::HOST).or(request.uri.authority().map(|authority| authority.as_str()));
    text(header::ORIGIN).is_some_and(|origin| origin.split_once("://").map(|(_, site)| site) != host)
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) && !name.ends_with(':') => name,
        _ => host,
    }
}

/// Returns whether `host` names this node. IP addresses are always accepted, because DNS rebinding needs a
/// DNS name.
fn is_own(host: &str, names: &[String]) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    bare.parse::<IpAddr>().is_ok()
        || host.eq_ignore_ascii_case("localhost")
        || names.iter().any(|name| name.eq_ignore_ascii_case(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cross_site_changes_and_dns_rebinding_are_rejected() {
        let json = ("content-type", "application/json; charset=utf-8");
        let here = ("host", "quorate1.example:7301");
        type Case<'a> = (Method, &'a [(&'a str, &'a str)], Result<(), &'a str>);
        let cases: [Case<'_>; 13] = [
            (Method::POST, &[here, json], Ok(())),
            (Method::POST, &[here, json, ("origin", "https://quorate1.example:7301")], Ok(())),
            (Method::POST, &[here, json, ("sec-fetch-site", "same-origin")], Ok(())),
            (Method::POST, &[json, ("host", "[::1]:7301")], Ok(())),
            (Method::GET, &[("host", "127.0.0.1:7301"), ("origin", "https://evil.example")], Ok(())),
            (Method::GET, &[], Ok(())),
            (Method::POST, &[here], Err("application/json")),
            (Method::POST, &[here, ("content-type", "text/plain")], Err("application/json")),
            (Method::POST, &[here, json, ("origin", "https://evil.example")], Err("evil.example")),
            (Method::POST, &[here, json, ("origin", "null")], Err("origin null")),
            (Method::POST, &[here, json, ("sec-fetch-site", "cross-site")], Err("another site")),
            // DNS rebinding: the other site's name resolves to this node, so the browser treats the request
            // as same-origin.
            (Method::GET, &[("host", "evil.example:7301")], Err("not known as `evil.example`")),
            (Method::POST, &[json, ("host", "1.example"), ("origin", "http://1.example")], Err("not known")),
        ];
        for (method, headers, expected) in cases {
            let map: HeaderMap =
                headers.iter().map(|(n, v)| (n.parse().unwrap(), v.parse().unwrap())).collect();
            let judged = admit(&method, &map, None, &["quorate1.example".to_owned()]);
            match (&judged, expected) {
                (Ok(()), Ok(())) => {}
                (Err(why), Err(part)) if why.contains(part) => {}
                _ => panic!("{method} {headers:?}: {judged:?}"),
            }
        }
    }
}
