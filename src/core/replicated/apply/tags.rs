//! Tags that operators and scripts attach to servers and clusters. Tags affect no decision.

use std::collections::{BTreeMap, BTreeSet};

use super::{Applied, Context, members::unknown};
use crate::{
    refusal::Refusal,
    replicated::{
        audit::EventKind,
        state::{State, Tags},
    },
};
use quorate_model::server::{ClusterId, ServerId};

/// The maximum number of tags on one server or cluster.
const TAGS_MAX: usize = 100;

impl State {
    /// Sets or removes one tag on all the given servers and clusters, atomically.
    pub(super) fn set_tag(
        &mut self,
        context: &mut Context<'_>,
        servers: &BTreeSet<ServerId>,
        clusters: &BTreeSet<ClusterId>,
        tag: &str,
        value: Option<&str>,
    ) -> Result<Applied, Refusal> {
        let mut names = Vec::new();
        for server in servers {
            let cluster = self.cluster_of(server).ok_or_else(|| unknown("server", &server.0))?;
            let address = cluster.members[server].address.to_string();
            check_tag_limit(self.tags.get(server), tag, value, &address)?;
            names.push((cluster.id.clone(), Some(address)));
        }
        for id in clusters {
            let cluster = self.clusters.get(id).ok_or_else(|| unknown("cluster", &id.0))?;
            check_tag_limit(self.cluster_tags.get(id), tag, value, cluster.name())?;
            names.push((id.clone(), None));
        }
        servers.iter().for_each(|server| set_or_remove_tag(&mut self.tags, server, tag, value));
        clusters.iter().for_each(|cluster| set_or_remove_tag(&mut self.cluster_tags, cluster, tag, value));
        let change = match value {
            Some("") => format!("tagged {tag}"),
            Some(value) => format!("tagged {tag}={value}"),
            None => format!("is no longer tagged {tag}"),
        };
        for (cluster, server) in names {
            let subject = server.as_deref().unwrap_or("the cluster");
            let text = format!("{subject} {}{change}", if value.is_some() { "is " } else { "" });
            self.audit(context, EventKind::Policy, Some(&cluster), server.clone(), None, text);
        }
        Ok(Applied::default())
    }
}

fn check_tag_limit(tags: Option<&Tags>, tag: &str, value: Option<&str>, name: &str) -> Result<(), Refusal> {
    let full = tags.is_some_and(|tags| tags.len() >= TAGS_MAX && !tags.contains_key(tag));
    match full && value.is_some() {
        true => Err(Refusal::Invalid(format!("{name} already has {TAGS_MAX} tags; remove one first"))),
        false => Ok(()),
    }
}

fn set_or_remove_tag<K: Ord + Clone>(all: &mut BTreeMap<K, Tags>, key: &K, tag: &str, value: Option<&str>) {
    let tags = all.entry(key.clone()).or_default();
    match value {
        Some(value) => tags.insert(tag.to_owned(), value.to_owned()),
        None => tags.remove(tag),
    };
    if tags.is_empty() {
        all.remove(key);
    }
}
