//! A request id identifies one request. If the request succeeded, a repetition gets the first response. If it
//! was refused, a repetition is evaluated again, because the obstacle may be gone. Using the id for a
//! different request is an error.
//!
//! The log stores each outcome under a key. The key is `ID#FINGERPRINT.ATTEMPT`.

use sha2::{Digest as _, Sha256};

use quorate_core::replicated::{Outcome, State};

/// The longest id that appears unhashed in a key. A key may have at most 64 characters.
const UNHASHED_ID_MAX: usize = 40;

/// Returns the key under which the log stores this request, or `None` if its id was used for a different
/// request.
pub fn key(state: &State, id: &str, fingerprint: &str) -> Option<String> {
    let done = |outcome: &Outcome| !matches!(outcome, Outcome::Refused(_));
    // The first release stored the id alone.
    if state.requests.get(id).is_some_and(done) {
        return Some(id.to_owned());
    }
    let prefix = format!("{}#", shorten_id(id));
    let mut next = 1;
    for (key, outcome) in state.requests.range(prefix.clone()..) {
        let Some(rest) = key.strip_prefix(&prefix) else { break };
        let Some((known, tried)) = rest.split_once('.').and_then(|(of, n)| Some((of, n.parse().ok()?)))
        else {
            continue;
        };
        if known != fingerprint {
            return None;
        }
        next = next.max(if done(outcome) { tried } else { tried + 1_u32 });
    }
    Some(format!("{prefix}{fingerprint}.{next}"))
}

/// Returns a hash of sixteen hexadecimal digits.
pub fn fingerprint(data: &[u8]) -> String {
    hex(data, 8)
}

fn shorten_id(id: &str) -> String {
    if id.len() <= UNHASHED_ID_MAX { id.to_owned() } else { hex(id.as_bytes(), UNHASHED_ID_MAX / 2) }
}

fn hex(data: &[u8], bytes: usize) -> String {
    Sha256::digest(data).iter().take(bytes).map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::refusal::Refusal;

    fn state(known: &[(&str, Outcome)]) -> State {
        let mut state = quorate_core::samples::state();
        state.requests.extend(known.iter().map(|(key, outcome)| ((*key).to_owned(), outcome.clone())));
        state
    }

    fn done() -> Outcome {
        Outcome::Done { id: 7, acknowledged: vec![] }
    }

    fn refused() -> Outcome {
        Outcome::Refused(Refusal::Invalid("no".into()))
    }

    #[test]
    fn a_successful_request_keeps_its_key_and_a_refused_one_gets_a_new_key() {
        let key = |known: &[(&str, Outcome)]| key(&state(known), "a", "f1");
        assert_eq!(key(&[]).as_deref(), Some("a#f1.1"));
        assert_eq!(key(&[("a#f1.1", done())]).as_deref(), Some("a#f1.1"));
        assert_eq!(key(&[("a#f1.1", refused())]).as_deref(), Some("a#f1.2"));
        let more: Vec<(String, Outcome)> = (1..=10).map(|n| (format!("a#f1.{n}"), refused())).collect();
        let more: Vec<(&str, Outcome)> = more.iter().map(|(key, o)| (key.as_str(), o.clone())).collect();
        assert_eq!(key(&more).as_deref(), Some("a#f1.11"));
        assert_eq!(key(&[("ab#f2.1", done()), ("a#b", done())]).as_deref(), Some("a#f1.1"));
    }

    #[test]
    fn an_id_that_was_used_for_something_else_is_refused() {
        assert_eq!(key(&state(&[("a#f2.1", done())]), "a", "f1"), None);
        assert_eq!(key(&state(&[("a#f2.1", refused())]), "a", "f1"), None);
    }

    #[test]
    fn keys_of_the_first_release_stay_compatible() {
        assert_eq!(key(&state(&[("a", done())]), "a", "f1").as_deref(), Some("a"));
        assert_eq!(key(&state(&[("a", refused())]), "a", "f1").as_deref(), Some("a#f1.1"));
    }

    #[test]
    fn the_longest_id_fits() {
        let id = "x".repeat(64);
        let key = key(&state(&[]), &id, &fingerprint(b"y")).expect("a key");
        assert!(key.len() <= 64, "{key}");
    }
}
