//! An append-only file of checksummed records with group commit, and a cache of all live entries.
//! Every record is synced before it is acknowledged. The benchmark never reads the file back.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, mpsc};

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{LogState, RaftLogReader};

use crate::Types;

/// Zeroes are written in advance, so that a sync has no metadata to write.
const PREALLOCATED: usize = 64 << 20;

type Synced = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Cache {
    entries: VecDeque<EntryOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    vote: Option<VoteOf<Types>>,
}

impl Cache {
    /// The number of cached entries before `index`.
    fn before(&self, index: u64) -> usize {
        let first = self.purged.map_or(0, |id| id.index + 1);
        self.entries.len().min(index.saturating_sub(first) as usize)
    }
}

#[derive(Clone)]
pub struct Log {
    cache: Arc<Mutex<Cache>>,
    writer: mpsc::Sender<(Vec<u8>, Synced)>,
}

impl Log {
    pub fn create(directory: &str) -> io::Result<Self> {
        let mut file = File::create(format!("{directory}/log"))?;
        file.write_all(&vec![0; PREALLOCATED])?;
        file.sync_all()?;
        file.rewind()?;
        let (writer, records) = mpsc::channel::<(Vec<u8>, Synced)>();
        std::thread::spawn(move || {
            while let Ok((mut bytes, synced)) = records.recv() {
                let mut callbacks = vec![synced];
                for (more, synced) in records.try_iter() {
                    bytes.extend(more);
                    callbacks.push(synced);
                }
                file.write_all(&bytes).and_then(|()| file.sync_data()).unwrap();
                callbacks.into_iter().for_each(|synced| synced());
            }
        });
        Ok(Self { cache: Arc::default(), writer })
    }

    fn write(&self, kind: u8, record: &impl serde::Serialize, synced: impl FnOnce() + Send + 'static) {
        let mut bytes = postcard::to_vec(&(kind, record)).unwrap();
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        self.writer.send((bytes, Box::new(synced))).unwrap();
    }

    async fn write_and_sync(&self, kind: u8, record: &impl serde::Serialize) -> io::Result<()> {
        let (synced, wait) = tokio::sync::oneshot::channel();
        self.write(kind, record, move || synced.send(()).unwrap());
        wait.await.map_err(io::Error::other)
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64>>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>> {
        let start = match range.start_bound() {
            Bound::Included(&index) => index,
            Bound::Excluded(&index) => index + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(&index) => index + 1,
            Bound::Excluded(&index) => index,
            Bound::Unbounded => u64::MAX,
        };
        let cache = self.cache.lock().unwrap();
        Ok(cache.entries.range(cache.before(start)..cache.before(end)).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.cache.lock().unwrap().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let cache = self.cache.lock().unwrap();
        let last_log_id = cache.entries.back().map(|entry| entry.log_id).or(cache.purged);
        Ok(LogState { last_purged_log_id: cache.purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.cache.lock().unwrap().vote = Some(*vote);
        self.write_and_sync(b'V', vote).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>>,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        let mut cache = self.cache.lock().unwrap();
        self.write(b'E', &entries, move || callback.io_completed(Ok(())));
        cache.entries.extend(entries);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.write_and_sync(b'T', &last).await?;
        let mut cache = self.cache.lock().unwrap();
        let kept = cache.before(last.map_or(0, |id| id.index + 1));
        cache.entries.truncate(kept);
        Ok(())
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        let mut cache = self.cache.lock().unwrap();
        let purged = cache.before(last.index + 1);
        cache.entries.drain(..purged);
        cache.purged = Some(last);
        Ok(())
    }
}
