//! Keeps applications away from a former MySQL primary's prepared XA transactions (`core::replicated::prepared_xa`).

use crate::batch::{StepRun, done};
use quorate_core::step::{Action, StepEnd};

/// Switches `offline_mode` on or off, for the next start too.
pub(super) async fn set(run: &mut StepRun<'_>, on: bool) -> Result<StepEnd, StepEnd> {
    let (now, at_start) = match on {
        true => ("SET GLOBAL offline_mode=ON", "SET PERSIST offline_mode=ON"),
        false => ("SET GLOBAL offline_mode=OFF", "RESET PERSIST IF EXISTS offline_mode"),
    };
    let mut statements = vec![now.to_owned()];
    statements.extend((!run.profile()?.is_before_mysql_8()).then(|| at_start.to_owned()));
    Ok(done(run.change_all(&statements).await?))
}

/// Returns whether the log says that the target must stay offline.
pub(super) fn is_required(run: &StepRun<'_>) -> bool {
    let look_up = run.options.about_channels(&run.target().address, |known, member| {
        Some(known.state.is_offline_for_xa(&member.server))
    });
    look_up == Some(true)
}

/// Ends that on a recovery's candidate or donor, to which replicas must be able to connect.
pub(super) async fn end_for_promotion(run: &mut StepRun<'_>, action: &Action) -> Result<(), StepEnd> {
    let makes_a_source = matches!(
        action,
        Action::Drain { .. }
            | Action::DrainByPosition { .. }
            | Action::ApplyRelayLog { .. }
            | Action::EnableSemiSyncSource { .. }
            | Action::MakeWritable { .. }
            | Action::Promote { .. }
    );
    if makes_a_source
        && is_required(run)
        && run
            .options
            .about_channels(&run.target().address, |known, _| known.cluster.active_recovery)
            .is_some()
    {
        set(run, false).await?;
    }
    Ok(())
}
