//! `/api/v1/session`: signs a browser in and out.
//!
//! A cookie stands for the `Authorization` header with which the browser has signed in. The API checks that header on
//! every request as usual, so a changed password or role applies at once. Sessions end when the node stops.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use axum::{
    Json,
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, Method, header},
    middleware::Next,
    response::{IntoResponse, Response},
};

use super::{HttpState, error::HttpError, json_api};

pub const PATH: &str = "/api/v1/session";
const LIFETIME: Duration = Duration::from_secs(12 * 3_600);
/// The most sessions. A further one ends the oldest.
const SESSIONS_MAX: usize = 1_000;

pub struct Sessions {
    /// Browsers send a cookie to every port of its host, so each node has a name of its own.
    cookie: String,
    attributes: &'static str,
    open: Mutex<VecDeque<Session>>,
}

struct Session {
    token: String,
    login: HeaderValue,
    began: Instant,
}

impl Sessions {
    pub fn new(port: u16, has_tls: bool) -> Self {
        let attributes =
            if has_tls { "HttpOnly; SameSite=Strict; Secure" } else { "HttpOnly; SameSite=Strict" };
        Self { cookie: format!("quorate-{port}"), attributes, open: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Session>> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|session| session.began.elapsed() < LIFETIME);
        open
    }

    fn token<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        let lines = headers.get_all(header::COOKIE).iter().filter_map(|line| line.to_str().ok());
        lines
            .flat_map(|line| line.split(';'))
            .find_map(|pair| pair.trim().strip_prefix(&self.cookie)?.strip_prefix('='))
    }

    /// Returns the login of the request's session.
    pub fn login(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let token = self.token(headers)?;
        self.lock().iter().find(|session| session.token == token).map(|session| session.login.clone())
    }
}

/// Ends the request's session. A POST begins another, if its `Authorization` header is accepted.
pub async fn handle(State(state): State<Arc<HttpState>>, request: Request) -> Result<Response, HttpError> {
    let ((parts, _), sessions) = (request.into_parts(), &state.sessions);
    let mut token = String::new();
    if parts.method == Method::POST {
        let login = parts.headers.get(header::AUTHORIZATION).cloned();
        let login = login.ok_or_else(|| HttpError::invalid("give a user name and a password"))?;
        json_api::admitted(&state.api, &parts, true).await?;
        token = uuid::Uuid::new_v4().simple().to_string();
        sessions.lock().push_front(Session { token: token.clone(), login, began: Instant::now() });
    }
    let mut open = sessions.lock();
    open.retain(|session| Some(&*session.token) != sessions.token(&parts.headers));
    open.truncate(SESSIONS_MAX);
    let cookie = format!("{}={token}; {}", sessions.cookie, sessions.attributes);
    Ok(([(header::SET_COOKIE, cookie)], Json(serde_json::json!({}))).into_response())
}

/// Middleware that gives a request the login of its session. A script gets no challenge, which would make the browser
/// prompt for a password.
pub async fn resume(State(state): State<Arc<HttpState>>, mut request: Request, next: Next) -> Response {
    let is_script = request.headers().get("sec-fetch-mode").is_some_and(|mode| mode != "navigate");
    // A new session needs the password.
    if let Some(login) = state.sessions.login(request.headers()).filter(|_| request.uri().path() != PATH) {
        request.headers_mut().entry(header::AUTHORIZATION).or_insert(login);
    }
    let mut response = next.run(request).await;
    if is_script {
        response.headers_mut().remove(header::WWW_AUTHENTICATE);
    }
    response
}
