//! The last pass of a traced source, in steps. Only [`Capture::stop`] needs the writers to be stopped, and it looks only
//! at what has changed.

use std::io::Write;

use super::pass::{self, Sender};
use super::plan::plan;
use super::{Output, Source, delta, scope};
use crate::digest::digest;
use crate::disk::{CHUNK, Lister};
use crate::table::Shape;
use crate::wire::{FrameWriter, Record};
use crate::{Error, Pass, PassSummary, Progress};

/// All steps write to the same stream.
pub struct Capture(PassSummary);

impl Capture {
    /// `live` are the figures of the live pass before it.
    pub fn begin(live: PassSummary, out: &mut dyn Write) -> Result<Self, Error> {
        let PassSummary { files, size, .. } = live;
        let mut frames = FrameWriter::new(out);
        frames.push(&Record::Begin { kind: Pass::Last, files, size })?;
        frames.flush()?;
        Ok(Self(PassSummary { read: 0, sent: 0, ..live }))
    }

    /// Sends what the writers have changed in large files since those were read. Returns the bytes that it has read.
    pub fn catch_up(&mut self, source: &mut Source, out: &mut dyn Write, progress: &Progress) -> Result<u64, Error> {
        let before = self.0.read;
        self.step(source, Pass::Live, out, progress, |sender| {
            let Source { root, table, traced: Some(traced), .. } = &*sender.source else { return Ok(()) };
            let lister = Lister::new(root)?;
            let mut files = Vec::new();
            let mut buffer = vec![0; CHUNK];
            for path in traced.written_paths() {
                let found = lister.look_at(&path)?.zip(table.get(&path));
                files.extend(found.filter(|(entry, id)| {
                    entry.shape == Shape::File && table[*id].origin == Some(entry.stamp.identity)
                }));
            }
            files.iter().try_for_each(|(entry, id)| delta::send(sender, entry, Some(*id), &mut buffer).map(drop))
        })?;
        Ok(self.0.read - before)
    }

    /// Sends the rest, while no writer runs.
    pub fn stop(&mut self, source: &mut Source, out: &mut dyn Write, progress: &Progress) -> Result<(), Error> {
        self.step(source, Pass::Last, out, progress, |sender| {
            let source = &*sender.source;
            let traced = source.traced.as_ref().filter(|traced| traced.is_complete);
            let (entries, plan) =
                match traced.map(|traced| scope::find(source, traced, progress)).transpose()?.flatten() {
                    Some(scope) => {
                        let plan =
                            plan(&source.table, scope.names.iter().map(|(path, id)| (path, *id)), &scope.entries);
                        (scope.entries, plan)
                    }
                    None => pass::scan_all(source, Pass::Last, progress)?,
                };
            sender.compare(&entries, plan)?;
            sender.check_unchanged(&entries)?;
            if let Some(traced) = &mut sender.source.traced {
                traced.end_round();
            }
            Ok(())
        })
    }

    /// The digest covers the whole table, so it is computed when the writers run again.
    pub fn end(self, source: &Source, out: &mut dyn Write) -> Result<(), Error> {
        let table = source.table()?;
        let mut frames = FrameWriter::resume(out);
        let digest = Some(digest(table, table.names().map(|(path, id)| (&**path, id))));
        frames.push(&Record::End { read: self.0.read, digest })?;
        frames.flush()
    }

    fn step(
        &mut self,
        source: &mut Source,
        kind: Pass,
        out: &mut dyn Write,
        progress: &Progress,
        work: impl FnOnce(&mut Sender<'_, '_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.0 = source.attempt(progress, |source| {
            if let Some(traced) = &mut source.traced {
                traced.update();
            }
            let out = Output::Stream(FrameWriter::resume(out));
            let mut sender = Sender { source, out, progress, summary: PassSummary { kind, ..self.0 } };
            work(&mut sender)?;
            sender.out.flush().map(|()| sender.summary)
        })?;
        Ok(())
    }
}
