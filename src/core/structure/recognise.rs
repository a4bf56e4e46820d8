//! Whether who answers at a member's address is that member (P11).
//!
//! A MySQL server brings a name of its own, `server_uuid`. MariaDB has none: `server_uid` is a hash of the first network card
//! and the port, so that a container made anew changes it, and another server on the same machine may have the same. What a
//! server holds tells more: the mark of its cluster is in its data ([`Claim`]), and reaches neither a stranger nor an empty
//! server. A backup and a clone carry it, too, but not with the same `server_id` at the same address. A member that dies before
//! its cluster has a mark is known by its transactions: whoever has seen it knows which it had written.

use crate::model::{
    claim::Claim,
    facts::{ServerFacts, is_same_start},
    gtid::GtidSet,
    server::{ClusterId, Flavor, Identity},
};

/// Who answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answerer {
    /// The member.
    Itself,
    /// The member, and it says something else of itself than is on record: another network card, or none.
    Moved,
    /// Another server.
    Another,
}

/// A member that returns may have written so much after it was last seen, in its last moment and since. A stranger's numbers lie
/// anywhere.
const UNSEEN_MAX: u64 = 100_000;

/// What was last seen of a member, while it was known to be itself.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Known {
    /// The marks in its data.
    claims: Vec<Claim>,
    /// When that process was started.
    started_at_s: Option<u64>,
    /// All that it had executed (MariaDB).
    executed: Option<GtidSet>,
}

impl Known {
    /// Takes in what the member says.
    pub fn learn(&mut self, facts: &ServerFacts) {
        if let Some(claims) = facts.claims.as_ref().filter(|_| facts.identity.flavor == Flavor::MariaDb) {
            self.claims.clone_from(claims);
        }
        if facts.identity.flavor == Flavor::MariaDb && self.executed.as_ref() != Some(&facts.executed) {
            self.executed = Some(facts.executed.clone());
        }
        self.started_at_s = facts.started_at_s.or(self.started_at_s);
    }

    /// Judges who answers, of a member that is bound to `bound`.
    pub fn who_answers(&self, bound: &Identity, seen: &ServerFacts) -> Answerer {
        let held = |claim: &Claim| self.claims.iter().any(|known| known.is(claim));
        let same_process =
            self.started_at_s.zip(seen.started_at_s).is_some_and(|(one, other)| is_same_start(one, other));
        // Whoever drops the marks does not make another server of a running one.
        let lost = !self.claims.is_empty() && !same_process;
        match who_answers(bound, seen, held, lost) {
            Answerer::Another if self.claims.is_empty() && self.wrote_it(bound, seen) => Answerer::Moved,
            answerer => answerer,
        }
    }

    /// Whether `seen` holds what the member alone had written, all else that it had, and hardly more.
    fn wrote_it(&self, bound: &Identity, seen: &ServerFacts) -> bool {
        let Some(executed) = self.executed.as_ref().filter(|_| bound.is_alike(&seen.identity)) else {
            return false;
        };
        !executed.written_by(bound).is_empty()
            && seen.executed.contains(executed)
            && executed.lacks(&seen.executed) <= UNSEEN_MAX
    }
}

/// The same for somebody who has not seen the member before: by the mark of its cluster alone.
pub fn of_cluster(cluster: &ClusterId, bound: &Identity, seen: &ServerFacts) -> Answerer {
    who_answers(bound, seen, |claim| claim.cluster == *cluster, false)
}

fn who_answers(
    bound: &Identity,
    seen: &ServerFacts,
    is_own: impl Fn(&Claim) -> bool,
    marked: bool,
) -> Answerer {
    let said = &seen.identity;
    if bound.flavor != Flavor::MariaDb || !bound.is_alike(said) {
        return if bound.matches(said) { Answerer::Itself } else { Answerer::Another };
    }
    let same_card = bound.server_uid == said.server_uid;
    let has_mark = seen.claims.as_ref().map(|claims| claims.iter().any(is_own));
    match (has_mark, same_card) {
        (Some(true), true) => Answerer::Itself,
        (Some(true), false) => Answerer::Moved,
        (Some(false), _) if marked => Answerer::Another,
        _ if !bound.matches(said) => Answerer::Another,
        (_, true) => Answerer::Itself,
        (_, false) => Answerer::Moved,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::samples;

    fn mark(cluster: &str) -> Claim {
        Claim { group: "0f".into(), cluster: ClusterId(cluster.into()), says: String::new() }
    }

    /// A MariaDB server 1 with that card, started then, whose data has these marks.
    fn server(uid: Option<&str>, started_at_s: u64, marks: &[&str]) -> ServerFacts {
        let mut facts = samples::facts(Flavor::MariaDb, 1);
        facts.identity.server_uid = uid.map(str::to_owned);
        facts.started_at_s = Some(started_at_s);
        facts.claims = Some(marks.iter().map(|cluster| mark(cluster)).collect());
        facts
    }

    #[test]
    fn a_member_with_another_network_card_is_known_by_what_it_holds() {
        let member = server(Some("a"), 10, &["c-1"]);
        let (bound, mut known) = (member.identity.clone(), Known::default());
        known.learn(&member);
        for (uid, marks, expected) in [
            (Some("a"), &["c-1"][..], Answerer::Itself),
            (Some("b"), &["c-1"], Answerer::Moved),
            (None, &["c-1"], Answerer::Moved),
            // An empty server, or a stranger's, on the same card: its uid is the member's.
            (Some("a"), &[], Answerer::Another),
            (Some("a"), &["c-2"], Answerer::Another),
            (Some("b"), &[], Answerer::Another),
            (None, &[], Answerer::Another),
        ] {
            let seen = server(uid, 500, marks);
            assert_eq!(known.who_answers(&bound, &seen), expected, "{uid:?} {marks:?}");
        }
        let mut other = server(Some("a"), 500, &["c-1"]);
        other.identity.server_id = 9;
        assert_eq!(
            known.who_answers(&bound, &other),
            Answerer::Another,
            "a clone of it has another server_id"
        );
    }

    /// A cluster that was adopted a moment ago, or in whose schema Quorate may not write, has no mark.
    #[test]
    fn an_unmarked_member_with_another_network_card_is_known_by_its_transactions() {
        let with = |uid: &str, executed: &str| ServerFacts {
            executed: GtidSet::parse(Flavor::MariaDb, executed).unwrap(),
            ..server(Some(uid), 10, &[])
        };
        let member = with("a", "0-1-4711,0-2-40");
        let mut known = Known::default();
        known.learn(&member);
        let answers = |seen: ServerFacts| known.who_answers(&member.identity, &seen);
        assert_eq!(answers(with("b", "0-1-4711,0-2-40")), Answerer::Moved);
        assert_eq!(
            answers(with("b", "0-1-5000,0-2-40")),
            Answerer::Moved,
            "it wrote on before it was fenced"
        );
        for stranger in ["", "0-1-12", "0-1-9000000,0-2-40", "0-2-4711", "0-1-4711"] {
            assert_eq!(answers(with("b", stranger)), Answerer::Another, "{stranger}");
        }
        let mut marked = with("b", "0-1-4711,0-2-40");
        marked.identity.server_id = 2;
        assert_eq!(answers(marked), Answerer::Another);
        // A replica has written nothing of its own: a copy of it holds as much.
        let mut replica = Known::default();
        replica.learn(&with("a", "0-2-40"));
        assert_eq!(replica.who_answers(&member.identity, &with("b", "0-2-40")), Answerer::Another);
    }

    #[test]
    fn dropped_marks_make_no_stranger_of_a_running_server() {
        let member = server(Some("a"), 10, &["c-1"]);
        let mut known = Known::default();
        known.learn(&member);
        assert_eq!(known.who_answers(&member.identity, &server(Some("a"), 11, &[])), Answerer::Itself);
    }

    #[test]
    fn who_has_not_seen_the_member_goes_by_the_mark_of_its_cluster() {
        let bound = server(Some("a"), 10, &[]).identity;
        let of = |uid, marks: &[&str]| of_cluster(&ClusterId("c-1".into()), &bound, &server(uid, 500, marks));
        assert_eq!(of(Some("b"), &["c-1"]), Answerer::Moved);
        assert_eq!(of(Some("b"), &["c-2"]), Answerer::Another);
        assert_eq!(of(Some("b"), &[]), Answerer::Another);
        // A cluster that has no marks yet: the card is all there is.
        assert_eq!((of(Some("a"), &[]), of(None, &[])), (Answerer::Itself, Answerer::Moved));
    }

    #[test]
    fn a_mysql_server_is_its_uuid_whatever_it_holds() {
        let member = samples::facts(Flavor::MySql, 1);
        let mut clone = member.clone();
        clone.claims = Some(vec![mark("c-1")]);
        let cluster = ClusterId("c-1".into());
        assert_eq!(of_cluster(&cluster, &member.identity, &clone), Answerer::Itself);
        clone.identity.server_uuid = samples::identity(Flavor::MySql, 9).server_uuid;
        assert_eq!(of_cluster(&cluster, &member.identity, &clone), Answerer::Another);
    }
}
