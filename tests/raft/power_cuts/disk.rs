//! A disk with a write cache, which replays the journal of `journal.c`.
//!
//! A power cut keeps what was synced, and any of the later 4 KiB blocks and truncations. It keeps the changes of names in
//! their order, at least up to the last sync of a directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use rand::RngExt;
use rand::rngs::StdRng;

const BLOCK: usize = 4096;

#[derive(Clone, Copy)]
pub struct Event<'a> {
    kind: u8,
    inode: u64,
    offset: usize,
    data: &'a [u8],
}

impl Event<'_> {
    fn apply(self, bytes: &mut Vec<u8>) {
        let end = self.offset + self.data.len();
        bytes.resize(if self.kind == b'T' { end } else { end.max(bytes.len()) }, 0);
        bytes[self.offset..end].copy_from_slice(self.data);
    }
}

pub fn events(mut journal: &[u8]) -> Vec<Event<'_>> {
    let mut events = Vec::new();
    while let Some((head, rest)) = journal.split_first_chunk::<32>() {
        let word = |n: usize| u64::from_ne_bytes(head[n * 8..][..8].try_into().expect("a word"));
        let (data, rest) = rest.split_at(word(3) as usize);
        events.push(Event { kind: word(0) as u8, inode: word(1), offset: word(2) as usize, data });
        journal = rest;
    }
    events
}

#[derive(Default)]
struct File<'a> {
    durable: Vec<u8>,
    unsynced: Vec<Event<'a>>,
}

/// The number of each path's file, or `None` for a directory.
type Names = BTreeMap<String, Option<usize>>;

pub struct Disk<'a> {
    /// A copy of the files from before the journal.
    before: &'a Path,
    files: Vec<File<'a>>,
    by_inode: BTreeMap<u64, usize>,
    /// The durable names, followed by each later version.
    names: Vec<Names>,
}

impl<'a> Disk<'a> {
    pub fn new(before: &'a Path) -> Self {
        Self { before, files: Vec::new(), by_inode: BTreeMap::new(), names: Vec::new() }
    }

    pub fn apply(&mut self, event: Event<'a>) {
        match event.kind {
            b'N' => self.list(std::str::from_utf8(event.data).expect("a listing")),
            b'D' => drop(self.names.drain(..self.names.len() - 1)),
            b'S' => {
                let file = &mut self.files[self.by_inode[&event.inode]];
                file.unsynced.drain(..).for_each(|event| event.apply(&mut file.durable));
            }
            _ => self.files[self.by_inode[&event.inode]].unsynced.push(event),
        }
    }

    fn list(&mut self, listing: &str) {
        let (known, mut names) = (std::mem::take(&mut self.by_inode), Names::new());
        for (inode, path) in listing.lines().filter_map(|line| line.split_once(' ')) {
            let inode: u64 = inode.parse().expect("an inode");
            let file = (inode != 0).then(|| {
                let number = known.get(&inode).copied().unwrap_or_else(|| {
                    let durable = fs::read(self.before.join(path)).ok().filter(|_| self.names.is_empty());
                    self.files.push(File { durable: durable.unwrap_or_default(), unsynced: Vec::new() });
                    self.files.len() - 1
                });
                self.by_inode.insert(inode, number);
                number
            });
            names.insert(path.to_owned(), file);
        }
        self.names.push(names);
    }

    /// Returns the last write to a file, synced or not.
    pub fn last_write(&self, path: &str) -> Option<&'a [u8]> {
        Some(self.files[(*self.names.last()?.get(path)?)?].unsynced.last()?.data)
    }

    /// Returns the number of unsynced bytes in the largest such file, and whether names are unsynced.
    pub fn at_risk(&self) -> (usize, bool) {
        let bytes = self.files.iter().map(|file| file.unsynced.iter().map(|event| event.data.len()).sum());
        (bytes.max().unwrap_or(0), self.names.len() > 1)
    }

    /// Returns whether `event` changes sled's file while a power cut could still bring back an older index of that file.
    pub fn overtakes_the_index(&self, event: Event) -> bool {
        let (Some(durable), Some(latest)) = (self.names.first(), self.names.last()) else { return false };
        let file = self.by_inode.get(&event.inode).copied();
        let new_index = latest
            .keys()
            .filter(|path| !durable.contains_key(*path))
            .find_map(|path| path.split_once("/snap.").filter(|(_, rest)| !rest.ends_with(".generating")));
        matches!(event.kind, b'W' | b'T')
            && new_index.is_some_and(|(folder, _)| latest.get(&format!("{folder}/db")) == Some(&file))
    }

    /// Writes what a power cut leaves into `folder`.
    pub fn cut(&self, folder: &Path, rng: &mut StdRng) {
        for (path, file) in &self.names[rng.random_range(0..self.names.len())] {
            match file {
                None => fs::create_dir_all(folder.join(path)),
                Some(file) => fs::write(folder.join(path), self.files[*file].after_cut(rng)),
            }
            .expect("the image is written");
        }
    }
}

impl File<'_> {
    fn after_cut(&self, rng: &mut StdRng) -> Vec<u8> {
        let (mut image, mut cache) = (self.durable.clone(), self.durable.clone());
        let (way, border) = (rng.random_range(0..4), rng.random_range(0..=self.unsynced.len()));
        for (number, event) in self.unsynced.iter().enumerate() {
            event.apply(&mut cache);
            let is_kept = [rng.random_bool(0.5), number < border, number >= border, true][way];
            if event.kind == b'T' && is_kept {
                event.apply(&mut image);
            }
            for start in (event.offset / BLOCK * BLOCK..event.offset + event.data.len()).step_by(BLOCK) {
                if event.kind == b'W' && is_kept && (way != 3 || rng.random_bool(0.7)) {
                    Event { offset: start, data: &cache[start..cache.len().min(start + BLOCK)], ..*event }
                        .apply(&mut image);
                }
            }
        }
        image
    }
}
