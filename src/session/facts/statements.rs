//! The statements of a reading. They are built once for each [`Profile`], and shared by all servers with it.

use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use super::{Scope, commits};
use crate::dialect::{Part, Profile};

/// The statements of one round trip.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) parts: Vec<(Part, String)>,
    /// The statements of `parts`, joined.
    pub(super) sql: String,
}

impl Batch {
    fn new(parts: Vec<(Part, String)>) -> Self {
        Self { sql: parts.iter().map(|(_, sql)| sql.as_str()).collect::<Vec<_>>().join("; "), parts }
    }
}

/// A profile with its batches, each of which is built when it is first needed.
#[derive(Debug)]
pub(super) struct Statements {
    pub(super) profile: Profile,
    /// One batch for each [`Scope`].
    probes: [OnceLock<Batch>; 8],
    /// The full and the brief batch that follow a step.
    after_step: [OnceLock<Batch>; 2],
}

impl Statements {
    pub(super) fn shared(profile: Profile) -> Arc<Self> {
        static IN_USE: Mutex<Vec<Weak<Statements>>> = Mutex::new(Vec::new());
        let mut in_use = IN_USE.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(found) = in_use.iter().filter_map(Weak::upgrade).find(|known| known.profile == profile) {
            return found;
        }
        let created = Arc::new(Self { profile, probes: Default::default(), after_step: Default::default() });
        in_use.retain(|known| known.strong_count() > 0);
        in_use.push(Arc::downgrade(&created));
        created
    }

    /// Returns the statements of the same profile without the parts in `skipped`.
    pub(super) fn without(&self, skipped: &[Part]) -> Arc<Self> {
        let mut profile = self.profile.clone();
        profile.skipped.extend(skipped);
        Self::shared(profile)
    }

    pub(super) fn probe(&self, scope: Scope) -> &Batch {
        let Scope { inventory, commits, transaction_sizes } = scope;
        let index = usize::from(inventory) | usize::from(commits) << 1 | usize::from(transaction_sizes) << 2;
        self.probes[index].get_or_init(|| {
            let mut parts = self.profile.statements(inventory);
            if commits {
                parts.extend(commits::statements(&self.profile, transaction_sizes));
            }
            Batch::new(parts)
        })
    }

    pub(super) fn after_step(&self, brief: bool) -> &Batch {
        self.after_step[usize::from(brief)]
            .get_or_init(|| Batch::new(self.profile.statements_after_step(brief)))
    }
}
