//! Shortens the output of a build to the steps that do work.

use std::io::{self, Write};

/// Takes the lines of Docker's classic builder.
pub struct Folded<W> {
    out: W,
    /// The beginning of a line that may be one of the builder's own.
    line: Vec<u8>,
    /// The rest of the present line is a command's output.
    is_passing: bool,
    /// The step that is not known to do work yet.
    step: Option<Vec<u8>>,
    cached: usize,
}

const STEP: &[u8] = b"Step ";
const CACHED: &[u8] = b" ---> Using cache";
const RUNNING: &[u8] = b" ---> Running in ";
const OWN: [&[u8]; 5] = [STEP, b" ---> ", b"Removing intermediate ", b"Successfully built ", b"Successfully tagged "];

impl<W: Write> Folded<W> {
    pub fn new(out: W) -> Self {
        Self { out, line: Vec::new(), is_passing: false, step: None, cached: 0 }
    }

    /// Writes the step at which a build has failed, and returns the number of cached ones.
    pub fn finish(mut self) -> io::Result<usize> {
        self.show_step()?;
        self.out.write_all(&self.line).map(|()| self.cached)
    }

    fn show_step(&mut self) -> io::Result<()> {
        self.step.take().map_or(Ok(()), |step| self.out.write_all(&step))
    }

    fn own_line(&mut self, line: Vec<u8>) -> io::Result<()> {
        let is_from = |step: &Vec<u8>| step.to_ascii_uppercase().windows(8).any(|part| part == b" : FROM ");
        if line.starts_with(CACHED) {
            self.cached += usize::from(self.step.take().is_some());
        } else if line.starts_with(STEP) {
            self.show_step()?;
            self.step = Some(line);
        } else if line.starts_with(RUNNING) || self.step.take_if(|step| is_from(step)).is_none() {
            self.show_step()?;
        }
        Ok(())
    }
}

impl<W: Write> Write for Folded<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(piece);
            let is_whole = piece.ends_with(b"\n");
            let may_be_own = OWN.iter().any(|own| self.line.starts_with(own) || own.starts_with(&self.line));
            if self.is_passing || !may_be_own {
                self.show_step()?;
                self.out.write_all(&std::mem::take(&mut self.line))?;
                self.is_passing = !is_whole;
            } else if is_whole {
                let line = std::mem::take(&mut self.line);
                self.own_line(line)?;
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_steps_that_do_work_are_left_however_the_output_is_cut() {
        let output = "Step 1/4 : FROM debian\n ---> 0123456789ab\nStep 2/4 : RUN apt-get update\n ---> Using cache\n \
                      ---> 123456789abc\nStep 3/4 : COPY . .\n ---> 23456789abcd\nStep 4/4 : RUN make\n ---> Running in \
                      3456789abcde\ncc main.c\nRemoving intermediate container 3456789abcde\n ---> 456789abcdef\n\
                      Successfully built 456789abcdef\nSuccessfully tagged web:latest\n";
        for size in [1, 7, output.len()] {
            let mut shown = Vec::new();
            let mut folded = Folded::new(&mut shown);
            output.as_bytes().chunks(size).for_each(|chunk| folded.write_all(chunk).unwrap());
            assert_eq!(folded.finish().unwrap(), 1);
            assert_eq!(String::from_utf8(shown).unwrap(), "Step 3/4 : COPY . .\nStep 4/4 : RUN make\ncc main.c\n");
        }
    }
}
