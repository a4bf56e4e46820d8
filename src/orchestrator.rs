//! Compatibility with orchestrator for existing scripts and dashboards: its `/api/...` endpoints on the HTTP
//! port, and its commands when the program is run under its name. Each request is translated into
//! `quorate.v1` calls; this module makes no decisions.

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

/// Handles one request and returns the complete response, which may describe an error.
pub async fn answer(group: &dyn Group, request: &Asked) -> Answer {
    let mut answer = respond(group, request).await.unwrap_or_else(|failed| Answer::failed(&failed));
    complete(group, &mut answer.body).await;
    answer
}

/// Carries out one request. The response lacks the fields that [`complete`] fills in.
pub async fn respond(group: &dyn Group, request: &Asked) -> Result<Answer, Failed> {
    if let Some(unsupported) = instead::unsupported(&request.word) {
        return Err(unsupported);
    }
    parameters::check(request)?;
    find(group, request).await.unwrap_or_else(|| Err(instead::unknown(request)))
}

/// Offers the request to each module in turn. Returns `None` if none has the endpoint.
async fn find(group: &dyn Group, request: &Asked) -> Option<done::Told> {
    if let Some(result) = clusters::answer(group, request).await {
        return Some(result);
    }
    if let Some(result) = moves::answer(group, request).await {
        return Some(result);
    }
    if let Some(result) = roles::answer(group, request).await {
        return Some(result);
    }
    if let Some(result) = settings::answer(group, request).await {
        return Some(result);
    }
    if let Some(result) = maintenance::answer(group, request).await {
        return Some(result);
    }
    if let Some(result) = policy::answer(group, request).await {
        return Some(result);
    }
    if let Some(result) = tags::answer(group, request).await {
        return Some(result);
    }
    if let Some(result) = history::answer(group, request).await {
        return Some(result);
    }
    if let Some(result) = nodes::answer(group, request).await {
        return Some(result);
    }
    instead::answer(request)
}
