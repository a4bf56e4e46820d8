//! Writes the ownership marker when an operator discovers, takes over or forgets a cluster.

use std::time::Duration;

use crate::{act::driver::Driver, base::context::NodeContext};
use quorate_core::{
    operation::authorization::Authorization,
    replicated::State,
    step::{Action, Step},
    structure::Member,
};
use quorate_model::{ownership::OwnershipMarker, server::ClusterId};

/// The timeout of writing a marker. Its commit may have to wait for an acknowledgement.
const MARKER_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns this group's ownership marker for a cluster; `None` before the group has an id.
pub fn own_claim(state: &State, cluster: &ClusterId) -> Option<OwnershipMarker> {
    state.ownership_marker(cluster)
}

/// Writes the ownership marker `claim` on a primary, and removes the markers in `instead_of`. The step is
/// authorized by the cluster's record, which a read barrier confirms.
pub async fn write_marker(
    context: &NodeContext,
    primary: &Member,
    claim: Option<OwnershipMarker>,
    instead_of: Vec<OwnershipMarker>,
) -> Result<(), String> {
    let cluster = context.read(|state| state.cluster_of(&primary.server).map(|cluster| cluster.id.clone()));
    let cluster = cluster.ok_or_else(|| format!("{} is no longer a member", primary.address))?;
    let driver = Driver::new(
        context,
        context.leadership().term,
        Authorization::Primary(cluster, primary.server.clone()),
    );
    let step = Step::new(primary.target(), Action::Mark { claim, instead_of });
    let end = driver.step(step.clone(), MARKER_TIMEOUT).await.map_err(|why| why.to_string())?;
    tracing::info!(step = %step, end = %end, "ownership marker step finished");
    match end.is_done() {
        true => Ok(()),
        false => Err(format!("{step}: {end}")),
    }
}
