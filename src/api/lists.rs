//! Helpers for methods that list records or wait for a record to change.

use std::{cmp::Reverse, time::Duration};

use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::{
    backend::Failure,
    dispatcher::{Dispatcher, Mutation, or_status},
    pages::{Page, PageRequest},
    status::bad_field,
};
use quorate_core::replicated::{Change, Outcome, State};
use quorate_model::server::ClusterId;

/// The maximum number of records in one response.
pub(crate) const LIST_MAX: u32 = 1_000;
/// The maximum time that one call may wait.
const WAIT_MAX_MS: u32 = 30_000;

/// A request for a page of records, newest first.
pub struct RecordQuery<'a> {
    /// The name of the list.
    pub list: &'static str,
    /// The cluster whose records are listed. Empty: all clusters.
    pub cluster: &'a str,
    /// The size of the page. 0 means 100.
    pub limit: u32,
    pub page_token: &'a str,
}

impl RecordQuery<'_> {
    /// Returns the page. `index` lists the id and the cluster of every record. `convert` gets an id and the
    /// current log time, and is called under the state's lock for one record at a time.
    pub fn run<T>(
        &self,
        dispatcher: &Dispatcher,
        index: impl FnOnce(&State) -> Vec<(u64, &ClusterId)>,
        convert: impl Fn(&State, u64, u64) -> Option<T>,
    ) -> Result<Page<T>, Status> {
        let size = match self.limit {
            0 => 100,
            1..=LIST_MAX => self.limit,
            _ => return Err(bad_field("limit", format!("at most {LIST_MAX}"))),
        };
        let request = PageRequest::parse(self.list, size, self.page_token)?;
        let ids: Vec<u64> = dispatcher.read_state(|state| {
            let wanted = cluster_filter(state, self.cluster)?;
            let records =
                index(state).into_iter().filter(|(_, of)| wanted.as_ref().is_none_or(|id| id == *of));
            Ok::<_, Status>(records.map(|(id, _)| id).collect())
        })?;
        let Page { entries, next_token, total } = request.select(ids, |id| Reverse(*id));
        let convert = |id| dispatcher.read_with_time(|state, now_ms| convert(state, id, now_ms));
        Ok(Page { entries: entries.into_iter().filter_map(convert).collect(), next_token, total })
    }
}

/// Resolves an optional cluster filter. An empty name means all clusters, and gives `None`.
pub(crate) fn cluster_filter(state: &State, name: &str) -> Result<Option<ClusterId>, Status> {
    match name {
        "" => Ok(None),
        name => Ok(Some(or_status(state.find_cluster(name))?.id.clone())),
    }
}

/// Waits until `condition` holds for this node's state, or until the timeout (0 means 10 s). A change of
/// leader does not end the wait.
pub async fn wait(
    dispatcher: &Dispatcher,
    timeout_ms: u32,
    mut condition: impl FnMut(&State) -> bool,
) -> Result<(), Status> {
    if timeout_ms > WAIT_MAX_MS {
        return Err(bad_field("timeout_ms", format!("at most {WAIT_MAX_MS}")));
    }
    let wait_ms = if timeout_ms == 0 { 10_000 } else { timeout_ms };
    let deadline = Instant::now() + Duration::from_millis(wait_ms.into());
    let mut applied = dispatcher.backend.applied();
    loop {
        applied.mark_unchanged();
        if dispatcher.read_state(&mut condition)
            || !matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(())))
        {
            return Ok(());
        }
    }
}

/// Commits a change that starts a record, and returns the record's id once this node has it. A node that has just
/// lost its leadership learns the outcome from the next leader before it applies the entry.
pub(crate) async fn start_record(
    dispatcher: &Dispatcher,
    mutation: Mutation<'_>,
    change: Change,
) -> Result<u64, Status> {
    let request_id = mutation.request_id;
    let index = dispatcher.mutate(mutation, |_| Ok(change)).await?.index;
    let applied = dispatcher.backend.applied();
    wait(dispatcher, 0, |_| *applied.borrow() >= index).await?;
    match dispatcher.replayed(request_id) {
        // A repeated request may have been committed under an earlier index.
        Some(Outcome::Done { id, .. }) => Ok(id),
        _ if *applied.borrow() >= index => Ok(index),
        _ => {
            Err(Failure::Unknown("the request was committed, but this node has not received it".into())
                .into())
        }
    }
}
