//! Keeps other web sites from acting, or reading, through the browser of somebody who may.
//!
//! A browser says truly which site a page is from (`Origin`, `Sec-Fetch-Site`) and which name it called (`Host`). A page of
//! another site can send a form here, but no JSON; and it can make its own name lead to this address, which only the name
//! betrays.

use std::{net::IpAddr, sync::Arc};

use axum::{
    extract::{Request, State},
    http::{HeaderMap, HeaderName, Method, StatusCode, header, request::Parts},
    middleware::Next,
    response::{IntoResponse, Response},
};

use super::{Inside, refused::Refused};

/// Stands before every path that a browser may be made to ask for.
pub async fn guard(State(inside): State<Arc<Inside>>, request: Request, next: Next) -> Response {
    let called = request.uri().authority().map(ToString::to_string);
    match admit(request.method(), request.headers(), called.as_deref(), &inside.names) {
        Ok(()) => next.run(request).await,
        Err(why) => Refused::new(StatusCode::FORBIDDEN, "FOREIGN_SITE", why).into_response(),
    }
}

/// Whether a request may come from a browser that shows this node's own page, or from no browser. `called` is what HTTP/2 has
/// instead of `Host`.
pub fn admit(
    method: &Method,
    headers: &HeaderMap,
    called: Option<&str>,
    names: &[String],
) -> Result<(), String> {
    let text = |name: HeaderName| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    let host = text(header::HOST).or(called);
    if let Some(host) = host.map(without_port)
        && !is_own(host, names)
    {
        return Err(format!(
            "this node is not known as `{host}`: ask by its address, or add the name to `listen.http_names`"
        ));
    }
    if *method == Method::GET || *method == Method::HEAD {
        return Ok(());
    }
    let fetch_site = text(HeaderName::from_static("sec-fetch-site"));
    if let Some(origin) = text(header::ORIGIN) {
        let site = origin.split_once("://").map(|(_, site)| site);
        // A reverse proxy may rewrite `Host`. Then the browser vouches for the origin (only on HTTPS and loopback), or the file does.
        let is_listed = |site| names.iter().any(|name| name.eq_ignore_ascii_case(without_port(site)));
        if site != host && fetch_site != Some("same-origin") && !site.is_some_and(is_listed) {
            return Err(format!(
                "a page of {origin} may not change anything here; if that is a proxy in front of this node, add its name to \
                 `listen.http_names`"
            ));
        }
    }
    if let Some(from @ ("cross-site" | "same-site")) = fetch_site {
        return Err(format!("a page of another site ({from}) may not change anything here"));
    }
    let kind = text(header::CONTENT_TYPE).unwrap_or_default();
    match kind.split(';').next().unwrap_or_default().trim().eq_ignore_ascii_case("application/json") {
        true => Ok(()),
        false => Err("send `Content-Type: application/json`: a form of another site cannot".to_owned()),
    }
}

/// Returns whether a browser addressed another host than the request names, which shows that a reverse proxy passed it on.
pub fn is_rewritten(request: &Parts) -> bool {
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

/// Nobody can make a browser believe that a site's name is an address.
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
    fn a_page_of_another_site_neither_changes_nor_reads() {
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
            (Method::POST, &[here, json, ("origin", "null")], Err("page of null")),
            (Method::POST, &[here, json, ("sec-fetch-site", "cross-site")], Err("another site")),
            // Its name leads here for a moment: the browser takes this node for that site.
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
