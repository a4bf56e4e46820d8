//! The table of the rule that records commits which may lack an acknowledgement.

use super::{
    NOTHING, Table,
    world::{World, primary_gtids},
};
use crate::{
    analysis::exposure::{
        Exposure,
        LastReading::{self, Sound, Waiting},
    },
    plan::watermarks::Watermark,
    samples::{self, id},
};

fn exposure(last: LastReading, released: Option<u32>) -> Exposure {
    let released = released.map_or_else(|| samples::set(""), primary_gtids);
    Exposure { epoch: 1, last, written: primary_gtids(12), released }
}

fn seen(w: &mut World, last: LastReading, released: Option<u32>) {
    let exposure = Some(exposure(last, released));
    w.watermarks.insert(id(1), Watermark { exposure, ..Watermark::new(primary_gtids(12), [1].into()) });
    acker_has(w, 10);
}

fn acker_has(w: &mut World, last: u32) {
    w.watermarks.insert(id(2), Watermark::new(primary_gtids(last), [1].into()));
}

fn recorded(w: &mut World, last: LastReading, released: Option<u32>) {
    let cluster = w.cluster().id.clone();
    w.state.exposures.insert(cluster, exposure(last, released));
}

#[rustfmt::skip]
pub const TABLES: &[Table] = &[("record commits that may lack an acknowledgement", &[
    ("commits flow", |w| seen(w, Sound, None), NOTHING),
    ("commits wait", |w| seen(w, Waiting, None), "last: Waiting"),
    ("that is on record", |w| { seen(w, Waiting, None); recorded(w, Waiting, None) }, NOTHING),
    ("the group is held", |w| { seen(w, Waiting, None); w.state.feature_level = samples::older_level(13) }, NOTHING),
    ("a released commit is on no acker", |w| seen(w, Sound, Some(11)), "last: Sound"),
    ("an acker has it", |w| seen(w, Sound, Some(10)), NOTHING),
    ("the wait has ended unseen", |w| { seen(w, Sound, None); recorded(w, Waiting, None) }, "last: Sound"),
    ("an acker has caught up since", |w| { seen(w, Sound, None); recorded(w, Waiting, None); acker_has(w, 12) }, "exposure: None"),
    ("a new leader has no reading", |w| recorded(w, Waiting, None), NOTHING),
    ("a new leader has not seen the release", |w| { seen(w, Sound, None); recorded(w, Sound, Some(11)) }, NOTHING),
    ("the primary is gone", |w| { seen(w, Sound, None); recorded(w, Waiting, None); w.kill(1) }, NOTHING),
])];
