//! The words of orchestrator, for the scripts and dashboards that know them: `/api/...` on the HTTP port, and its commands by the
//! name of the program. All of it is asked of the group by `quorate.v1`; nothing is decided here.

mod analysis;
mod asked;
mod clusters;
mod completion;
mod done;
mod errant;
mod fleet;
mod group;
mod history;
mod instance;
mod instead;
mod maintenance;
mod moves;
mod nodes;
mod parameters;
mod policy;
mod roles;
mod settings;
mod tags;
mod tree;
mod wait;

pub use self::{
    asked::Asked,
    done::Answer,
    group::{Failed, Group, Raw, reads},
};
pub use self::{
    asked::{decode, newest},
    completion::complete,
    instead::{is_unsupported, is_word},
};

/// Answers one request.
pub async fn answer(group: &dyn Group, asked: &Asked) -> Answer {
    let mut answer = respond(group, asked).await.unwrap_or_else(|failed| Answer::failed(&failed));
    complete(group, &mut answer.body).await;
    answer
}

/// Carries out one request. The response lacks the fields that [`complete`] fills in.
pub async fn respond(group: &dyn Group, asked: &Asked) -> Result<Answer, Failed> {
    if let Some(unsupported) = instead::unsupported(&asked.word) {
        return Err(unsupported);
    }
    parameters::check(asked)?;
    find(group, asked).await.unwrap_or_else(|| Err(instead::unknown(asked)))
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
    if let Some(told) = maintenance::answer(group, asked).await {
        return Some(told);
    }
    if let Some(told) = policy::answer(group, asked).await {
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
