//! A node's sets of credentials, and the choice of the set for a login.
//!
//! A member always gets the set of its cluster. Any other server gets the set on whose behalf it is being read, or none.
//! Anybody who can attach a replica can report an address, so a server that cannot be verified must have been named.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, PoisonError, RwLock},
};

use super::{Account, SessionError, Tls};
pub use quorate_model::access::DEFAULT_SET;
use quorate_model::{
    address::Address,
    replication_tls::{ReplicationTls, TlsOptions},
};

tokio::task_local! {
    static SET_FOR_NON_MEMBERS: String;
    static IS_NAMED: ();
}

/// The accounts and TLS settings for one or more clusters.
#[derive(Debug, Clone, PartialEq)]
pub struct Credentials {
    /// Quorate's own account.
    pub account: Account,
    pub replication: Account,
    /// The TLS mode of replication channels, unless the policy sets one.
    pub channel_tls: ReplicationTls,
    pub channel_options: TlsOptions,
    /// The servers that the node's configuration lists for these accounts.
    pub listed: BTreeSet<Address>,
}

impl Credentials {
    /// Returns the replication account with the node's own TLS settings, for a test login from the node.
    pub fn replication_test_account(&self) -> Account {
        Account { tls: self.account.tls.clone(), ..self.replication.clone() }
    }
}

/// Returns the name of the set that the member at an address has.
type MemberLookup = Box<dyn Fn(&Address) -> Option<String> + Send + Sync>;

/// All sets of a node, which can be replaced while it runs.
pub struct Keyring {
    sets: RwLock<BTreeMap<String, Arc<Credentials>>>,
    set_of_member: MemberLookup,
}

impl Keyring {
    pub fn new(sets: BTreeMap<String, Arc<Credentials>>, set_of_member: MemberLookup) -> Arc<Self> {
        Arc::new(Self { sets: RwLock::new(sets), set_of_member })
    }

    /// Returns a keyring that gives the same credentials to every server.
    pub fn single(credentials: Credentials) -> Arc<Self> {
        Self::new([(DEFAULT_SET.to_owned(), Arc::new(credentials))].into(), Box::new(|_| None))
    }

    /// Returns a keyring for a caller that only reads servers.
    pub fn for_reading(account: Account) -> Arc<Self> {
        let (channel_tls, channel_options, listed) = Default::default();
        Self::single(Credentials {
            account,
            replication: Account::plain("", ""),
            channel_tls,
            channel_options,
            listed,
        })
    }

    pub fn sets(&self) -> BTreeMap<String, Arc<Credentials>> {
        self.sets.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn replace(&self, sets: BTreeMap<String, Arc<Credentials>>) {
        *self.sets.write().unwrap_or_else(PoisonError::into_inner) = sets;
    }

    /// Returns the credentials for the server at `address`. It never falls back to another set.
    pub fn for_server(&self, address: &Address) -> Result<Arc<Credentials>, SessionError> {
        let of_member = (self.set_of_member)(address);
        let is_named = of_member.is_some() || IS_NAMED.try_get().is_ok();
        let name = of_member.or_else(|| SET_FOR_NON_MEMBERS.try_with(String::clone).ok());
        let sets = self.sets.read().unwrap_or_else(PoisonError::into_inner);
        let name = name.as_deref().or((sets.len() == 1).then_some(DEFAULT_SET));
        let name =
            name.ok_or_else(|| no_login(format!("{address} is in no cluster, so it has no credentials")))?;
        let set = sets.get(name).ok_or_else(|| no_login(missing_set(name)))?;
        // Even a proof of the password could be passed on to a member.
        match set.account.tls != Tls::Preferred || is_named || set.listed.contains(address) {
            true => Ok(set.clone()),
            false => Err(SessionError::Unnamed(address.clone())),
        }
    }
}

/// Runs `work` so that its logins to servers outside any cluster use the set `name`.
pub fn on_behalf_of<F: Future>(name: Option<&str>, work: F) -> impl Future<Output = F::Output> + use<F> {
    SET_FOR_NON_MEMBERS.scope(name.unwrap_or(DEFAULT_SET).to_owned(), work)
}

/// Runs `work`, which logs in only to servers that an operator has named.
pub fn as_named<F: Future>(work: F) -> impl Future<Output = F::Output> {
    IS_NAMED.scope((), work)
}

pub fn missing_set(name: &str) -> String {
    format!("the node's configuration has no `[credentials.{name}]`")
}

/// Returns the error for a login that is not attempted. Like a wrong password, it never counts as a dead server.
fn no_login(message: String) -> SessionError {
    SessionError::AccessDenied { code: 0, message }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_server_gets_its_own_set_or_none() {
        let set = |name: &str| {
            (name.to_owned(), Keyring::for_reading(Account::plain(name, "")).sets()[DEFAULT_SET].clone())
        };
        let by_host = |address: &Address| (address.host != "new").then(|| address.host.clone());
        let keyring = Keyring::new([DEFAULT_SET, "a", "b"].map(set).into(), Box::new(by_host));
        let user = |host| keyring.for_server(&Address::new(host, 1)).ok().map(|set| set.account.user.clone());
        let users = || ["a", "undefined", "new"].map(user);
        assert_eq!(users(), [Some("a".into()), None, None]);
        assert_eq!(
            on_behalf_of(Some("b"), async { users() }).await,
            [Some("a".into()), None, Some("b".into())]
        );
        keyring.replace([set(DEFAULT_SET)].into());
        assert_eq!(users(), [None, None, Some(DEFAULT_SET.into())]);
    }

    #[tokio::test]
    async fn a_server_that_cannot_be_verified_gets_the_password_only_if_it_was_named() {
        let verified = Tls::Required { ca: None, identity: None, host_name: None, check_name: false };
        for (tls, admits_any) in [(Tls::Preferred, false), (Tls::Off, true), (verified, true)] {
            let account = Account { tls, ..Account::plain("quorate", "secret") };
            let mut set = Credentials::clone(&Keyring::for_reading(account).sets()[DEFAULT_SET]);
            set.listed.insert(Address::new("listed", 1));
            let is_member = |address: &Address| (address.host == "member").then(|| DEFAULT_SET.to_owned());
            let keyring = Keyring::new([(DEFAULT_SET.to_owned(), Arc::new(set))].into(), Box::new(is_member));
            let admitted = || {
                ["member", "listed", "reported"]
                    .map(|host| keyring.for_server(&Address::new(host, 1)).is_ok())
            };
            assert_eq!(on_behalf_of(None, async { admitted() }).await, [true, true, admits_any]);
            assert_eq!(as_named(async { admitted() }).await, [true; 3]);
        }
    }
}
