//! The words of orchestrator, for the scripts and dashboards that know them: `/api/...` on the HTTP port, and its commands by the
//! name of the program. All of it is asked of the group by `quorate.v1`; nothing is decided here.

mod analysis;
mod asked;
mod clusters;
mod done;
mod errant;
mod fleet;
mod group;
mod history;
mod instance;
mod instead;
mod moves;
mod nodes;
mod roles;
mod settings;
mod tags;
mod tree;
mod wait;

pub use self::instead::is_word;
pub use self::{
    asked::Asked,
    done::Answer,
    group::{Failed, Group, Raw, reads},
};

/// Answers one request.
pub async fn answer(group: &dyn Group, asked: &Asked) -> Answer {
    let told = match find(group, asked).await {
        Some(told) => told,
        None => Err(instead::unknown(asked)),
    };
    told.unwrap_or_else(|failed| Answer::failed(&failed))
}

/// Each part knows its own words.
async fn find(group: &dyn Group, asked: &Asked) -> Option<done::Told> {
    if let Some(told) = clusters::answer(group, asked).await {
        return Some(told);
    }
    if let Some(told) = moves::answer(group, asked).await {
        return Some(told);
    }
    if let Some(told) = roles::answer(group, asked).await {
        return Some(told);
    }
    if let Some(told) = settings::answer(group, asked).await {
        return Some(told);
    }
    if let Some(told) = tags::answer(group, asked).await {
        return Some(told);
    }
    if let Some(told) = history::answer(group, asked).await {
        return Some(told);
    }
    if let Some(told) = nodes::answer(group, asked).await {
        return Some(told);
    }
    instead::answer(asked)
}
