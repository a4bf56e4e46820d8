//! The roles and users in force, which can be replaced while the node runs.

use std::sync::{Arc, PoisonError, RwLock};

use super::{Rules, users::Users};

/// A handle to the rules that the client port and the HTTP port share.
#[derive(Clone)]
pub struct SharedRules(Arc<RwLock<Arc<ActiveRules>>>);

/// One version of the rules. A request is authorized against one version from start to end.
pub struct ActiveRules {
    /// The roles and the trusted proxies.
    pub rules: Rules,
    /// The users of `rules.users_file`.
    pub users: Option<Arc<Users>>,
}

impl ActiveRules {
    fn new(rules: Rules) -> Arc<Self> {
        let users = rules.users_file.clone().map(|file| Arc::new(Users::new(file)));
        Arc::new(Self { rules, users })
    }
}

impl SharedRules {
    /// Returns a handle with these rules in force.
    pub fn new(rules: Rules) -> Self {
        Self(Arc::new(RwLock::new(ActiveRules::new(rules))))
    }

    /// Puts other rules in force for all later requests, also on open connections. Streams that are already
    /// open continue.
    pub fn replace(&self, rules: Rules) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = ActiveRules::new(rules);
    }

    /// Returns the rules in force.
    pub fn active(&self) -> Arc<ActiveRules> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
