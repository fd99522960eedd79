//! Layers of `COPY`, `ADD` and `WORKDIR`: written as archives right from the sources, without a copy on the way.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Seek, Write};
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::FileType;
use skep_archive::unpack::{Decompressed, Entry, Kind, TarStream};
use skep_archive::{
    ArchiveError, Extract, FileOwner, Limits, Node, Packer, extract, open_folder, resolve, write_changes,
};
use skep_engine::runtime::merged::Merged;
use skep_engine::runtime::mount_namespace::MountNamespace;
use skep_engine::runtime::rootfs::{self, Overlay, OverlayApi, Writable};
use skep_engine::runtime::users::Accounts;

use super::mode::ChangeMode;
use super::sources::{Filter, Source, is_missing, joined};

/// The bit of a directory whose group new ones below it inherit.
const SET_GROUP: u32 = 0o2000;

/// Where sources go, and how.
#[derive(Debug, Clone, Default)]
pub struct CopyTarget {
    /// Absolute path.
    pub path: String,
    /// Sources go below it even if it does not exist yet.
    pub is_directory: bool,
    /// `--chown`.
    pub owner: Option<FileOwner>,
    /// Without an owner, files keep theirs; otherwise they belong to root. Those in archives always keep it.
    pub keeps_owner: bool,
    pub mode: Option<ChangeMode>,
    /// Keep the paths of the sources (`--parents`).
    pub parents: bool,
    pub filter: Filter,
    /// Later times are replaced, in seconds since the Unix epoch.
    pub latest: Option<i64>,
}

/// One `COPY` or `ADD`.
pub struct Copy<'a> {
    /// The files of the layers below.
    pub lower: &'a Merged,
    pub target: &'a CopyTarget,
    /// Fails to cancel the copy.
    pub go_on: &'a dyn Fn() -> io::Result<()>,
}

/// The user and group that `--chown` names. A number without a group stands for both.
///
/// # Errors
/// For names that the image does not have.
pub fn owner(lower: &Merged, text: &str) -> Result<FileOwner, String> {
    if let Some(numbers) = fixed_owner(text) {
        return Ok(numbers);
    }
    let accounts = Accounts::read(Path::new(&lower.root.path())).map_err(|error| error.to_string())?;
    let user = accounts.resolve(text, &[]).map_err(|error| error.to_string())?;
    Ok(FileOwner { uid: user.uid, gid: user.gid })
}

/// The user and group that `--chown` names in every image: numbers and `root`.
pub fn fixed_owner(text: &str) -> Option<FileOwner> {
    let number = |part: &str| if part == "root" { Some(0) } else { part.parse().ok() };
    let (user, group) = text.split_once(':').unwrap_or((text, text));
    Some(FileOwner { uid: number(user)?, gid: number(group)? })
}

/// Writes the layer of `WORKDIR`: the directories that do not exist, with those above them.
///
/// # Errors
/// [`ArchiveError`], also if a file has that path.
pub fn make_directories(
    lower: &Merged,
    paths: &[String],
    owner: Option<FileOwner>,
    at: i64,
    out: &mut dyn Write,
) -> Result<(), ArchiveError> {
    let target = CopyTarget { owner, ..CopyTarget::default() };
    let copy = Copy { lower, target: &target, go_on: &|| Ok(()) };
    let mut layer = Layer::new(&copy, out, at);
    for path in paths {
        let place = resolve(&lower.root, path.as_bytes())?;
        match place.node {
            Some(node) if !node.is_dir() => {
                return Err(refuse(&place.path, "a file exists there, which is not a directory"));
            }
            Some(_) => {}
            None => layer.directory(&place.path)?,
        }
    }
    layer.packer.finish().map(drop)
}

impl Copy<'_> {
    /// Writes the layer.
    ///
    /// # Errors
    /// [`ArchiveError`], also where a file would replace a directory.
    pub fn write(&self, sources: &[Source], out: &mut dyn Write) -> Result<(), ArchiveError> {
        let new_at = sources.first().map_or(0, |source| source.node.stat().st_mtime);
        let mut layer = Layer::new(self, out, new_at);
        let place = resolve(&self.lower.root, self.target.path.as_bytes())?;
        let exists = place.node.as_ref().is_some_and(Node::is_dir);
        let is_directory = self.target.is_directory || exists || self.target.parents;
        if is_directory && !exists && place.node.is_some() {
            return Err(refuse(&place.path, "is a file and no directory"));
        }
        let is_copied = |source: &&Source| source.node.is_dir() || !self.target.filter.excludes(source, b"");
        let mut sources: Vec<&Source> = sources.iter().filter(is_copied).collect();
        // As with BuildKit, each source is copied by itself: a directory makes the target one, and a file replaces a file.
        let is_directory = is_directory || sources.first().is_some_and(|first| first.node.is_dir());
        if !is_directory && sources.iter().any(|source| source.node.is_dir()) {
            return Err(refuse(&place.path, "cannot copy to non-directory"));
        }
        if !is_directory {
            sources.drain(..sources.len().saturating_sub(1));
        } else if !exists && place.node.is_some() {
            return Err(refuse(&place.path, "cannot copy to non-directory"));
        }
        for source in sources {
            self.add(source, &place.path, is_directory, &mut layer)?;
        }
        layer.packer.finish().map(drop)
    }

    fn add(
        &self,
        source: &Source,
        target: &[u8],
        is_directory: bool,
        layer: &mut Layer<'_, '_>,
    ) -> Result<(), ArchiveError> {
        let mut to = target.to_vec();
        if self.target.parents {
            to = joined(&to, &source.kept);
        } else if !source.node.is_dir() && is_directory {
            let name = source.kept.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
            to = joined(&to, name);
        }
        layer.above(&to)?;
        if !source.node.is_dir() {
            return layer.object(&source.node, to);
        }
        // Of a directory only the content is copied, unless its path is kept.
        if self.target.parents && !source.kept.is_empty() {
            layer.object(&source.node, to.clone())?;
        } else {
            layer.directory(&to)?;
        }
        self.target.filter.walk(source, self.go_on, |node, path| layer.object(node, joined(&to, path)))
    }

    /// Writes the layer of an `ADD` that unpacks archives. `work` is an empty directory on a file system that can be the
    /// upper one of an overlay.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub fn unpack(
        &self,
        sources: &[Source],
        layers: &[std::path::PathBuf],
        work: &Path,
        out: &mut dyn Write,
    ) -> Result<(), ArchiveError> {
        let [upper, kernel, mounted] = ["upper", "work", "root"].map(|name| work.join(name));
        for dir in [&upper, &kernel, &mounted] {
            fs::create_dir(dir)?;
            fs::set_permissions(dir, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        }
        let empty = [mounted.clone()];
        let layers = if layers.is_empty() { &empty[..] } else { layers };
        let overlay = Overlay { layers, writable: Some(Writable { upper: &upper, work: &kernel }), target: &mounted };
        let (namespace, root) = MountNamespace::create(&mounted, || {
            overlay.mount(OverlayApi::default())?;
            rootfs::hold(&mounted)
        })?;
        let into = |archive: File, target: &[u8], owner| {
            let options = Extract { target: target.to_vec(), owner, ..Extract::default() };
            // Opened again, because an `O_PATH` descriptor cannot list a directory.
            let root = Node::new(root.as_fd().try_clone_to_owned()?).map_err(io::Error::from)?;
            let root = File::open(root.path())?.into();
            extract(BufReader::new(archive), root, &options, &Limits::default(), self.go_on)
        };
        let place = resolve(&self.lower.root, self.target.path.as_bytes())?;
        let mut directory = tempfile(work)?;
        let at = sources.first().map_or(0, |source| source.node.stat().st_mtime);
        make_directories(self.lower, std::slice::from_ref(&self.target.path), self.target.owner, at, &mut directory)?;
        directory.rewind()?;
        into(directory, b"", None)?;
        let target = CopyTarget { is_directory: true, ..self.target.clone() };
        for source in sources {
            if is_archive(&source.node) {
                if !self.target.filter.excludes(source, b"") {
                    into(source.node.read()?, &place.path, self.target.owner)?;
                }
                continue;
            }
            let mut plain = tempfile(work)?;
            Copy { target: &target, ..*self }.write(std::slice::from_ref(source), &mut plain)?;
            plain.rewind()?;
            into(plain, b"", None)?;
        }
        drop((root, namespace));
        write_changes(&open_folder(&upper)?, &self.lower.root, out, self.target.latest)
    }
}

/// A file without a name.
fn tempfile(dir: &Path) -> io::Result<File> {
    use rustix::fs::{Mode, OFlags, open};
    Ok(open(dir, OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, Mode::from_raw_mode(0o600))?.into())
}

/// Whether a file is a tar archive, compressed or not.
pub fn is_archive(node: &Node) -> bool {
    if node.kind() != FileType::RegularFile || node.stat().st_size < 20 {
        return false;
    }
    let first = || -> Result<bool, ArchiveError> {
        let content = Decompressed::new(BufReader::new(node.read()?))?;
        Ok(TarStream::new(content).next_entry()?.is_some())
    };
    first().unwrap_or(false)
}

fn refuse(path: &[u8], reason: &str) -> ArchiveError {
    ArchiveError::Entry { path: format!("/{}", String::from_utf8_lossy(path)), reason: reason.to_owned() }
}

/// A layer that is being written.
struct Layer<'a, 'o> {
    packer: Packer<&'o mut dyn Write>,
    /// Directories in the layer, each with the group that new ones below it inherit.
    made: BTreeMap<Vec<u8>, Option<u32>>,
    copy: &'a Copy<'a>,
    /// Time of directories that no source has. Not the current one, so that equal sources make equal layers.
    new_at: i64,
}

impl<'a, 'o> Layer<'a, 'o> {
    fn new(copy: &'a Copy<'a>, out: &'o mut dyn Write, new_at: i64) -> Self {
        Self { packer: Packer::new(out, copy.target.latest), made: BTreeMap::new(), copy, new_at }
    }

    fn remember(&mut self, path: &[u8], mode: u32, group: u32) {
        self.made.insert(path.to_vec(), (mode & SET_GROUP != 0).then_some(group));
    }

    /// Writes the directories above `path`: existing ones as they are, because a layer that omits them would change them.
    fn above(&mut self, path: &[u8]) -> Result<(), ArchiveError> {
        let slashes: Vec<usize> =
            path.iter().enumerate().filter(|(_, byte)| **byte == b'/').map(|(at, _)| at).collect();
        slashes.into_iter().try_for_each(|at| self.one_directory(&path[..at]))
    }

    fn directory(&mut self, path: &[u8]) -> Result<(), ArchiveError> {
        self.above(path)?;
        self.one_directory(path)
    }

    fn one_directory(&mut self, path: &[u8]) -> Result<(), ArchiveError> {
        if path.is_empty() || self.made.contains_key(path) {
            return Ok(());
        }
        match Node::open(&self.copy.lower.root, path) {
            Ok(node) if node.is_dir() => {
                self.remember(path, node.stat().st_mode, node.stat().st_gid);
                self.packer.add(&node, path)
            }
            Ok(_) => Err(refuse(path, "is a file and no directory")),
            Err(error) if is_missing(&error) => {
                let parent = &path[..path.iter().rposition(|byte| *byte == b'/').unwrap_or(0)];
                let inherited = self.made.get(parent).copied().flatten();
                let root = FileOwner { uid: 0, gid: inherited.unwrap_or(0) };
                let FileOwner { uid, gid } = self.copy.target.owner.unwrap_or(root);
                let mode = match self.copy.target.mode {
                    Some(ChangeMode::Exactly(mode)) => mode & 0o777,
                    Some(ChangeMode::Steps(_)) | None => 0o755,
                };
                let mode = mode | inherited.map_or(0, |_| SET_GROUP);
                self.remember(path, mode, gid);
                self.packer.mark(Entry {
                    path: path.to_vec(),
                    link: Vec::new(),
                    kind: Kind::Directory,
                    mode,
                    uid,
                    gid,
                    mtime: (self.new_at, 0),
                    device: (0, 0),
                    size: 0,
                    xattrs: Vec::new(),
                })
            }
            Err(error) => Err(io::Error::from(error).into()),
        }
    }

    /// Writes a file or directory with the metadata that the target asks for.
    fn object(&mut self, node: &Node, path: Vec<u8>) -> Result<(), ArchiveError> {
        if path.is_empty() {
            return Ok(());
        }
        match Node::open(&self.copy.lower.root, &path) {
            Ok(below) if below.is_dir() && !node.is_dir() => return Err(refuse(&path, "is a directory and no file")),
            Ok(below) if !below.is_dir() && node.is_dir() => {
                return Err(refuse(&path, "cannot copy to non-directory"));
            }
            _ => {}
        }
        let Some(mut entry) = node.entry(path)? else { return Ok(()) };
        if let Some(owner) = self.copy.target.owner.or((!self.copy.target.keeps_owner).then(FileOwner::default)) {
            entry.uid = owner.uid;
            entry.gid = owner.gid;
        }
        if let Some(mode) = self.copy.target.mode.as_ref()
            && entry.kind != Kind::Symlink
        {
            entry.mode = mode.apply(entry.mode, entry.kind == Kind::Directory);
        }
        if node.is_dir() {
            self.remember(&entry.path, entry.mode, entry.gid);
        }
        self.packer.add_as(node, entry)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::fs::symlink;

    use skep_proto::glob::Ignore;

    use super::*;
    use crate::files::{Wildcards, find};

    /// Paths in the layer with kind, mode, owner and content.
    fn copied(lower: &Path, from: &Path, patterns: &[&str], target: CopyTarget) -> Result<Vec<String>, String> {
        let lower = Merged::open(&[lower.to_owned()], lower, OverlayApi::default()).unwrap();
        let root = open_folder(from).unwrap();
        let found = |pattern: &&str| find(&root, pattern, Wildcards::Names, &Ignore::default()).unwrap();
        let sources: Vec<Source> = patterns.iter().flat_map(found).collect();
        let mut layer = Vec::new();
        let copy = Copy { lower: &lower, target: &target, go_on: &|| Ok(()) };
        copy.write(&sources, &mut layer).map_err(|error| error.to_string())?;
        let mut stream = TarStream::new(&layer[..]);
        let mut shown = Vec::new();
        while let Some(entry) = stream.next_entry().unwrap() {
            let mut content = String::new();
            stream.read_to_string(&mut content).unwrap();
            let path = String::from_utf8(entry.path).unwrap();
            shown.push(format!("{path} {:o} {}:{} {content}", entry.mode, entry.uid, entry.gid).trim_end().to_owned());
        }
        Ok(shown)
    }

    fn to(path: &str) -> CopyTarget {
        CopyTarget { path: path.to_owned(), is_directory: path.ends_with('/'), ..CopyTarget::default() }
    }

    fn tree(files: &[&str]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for file in files {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, file).unwrap();
        }
        root
    }

    #[test]
    fn a_target_is_a_file_or_a_directory_as_with_docker() {
        let lower = tree(&["app/old", "file"]);
        let from = tree(&["a", "d/b", "d/e/c"]);
        symlink("/app", lower.path().join("link")).unwrap();
        let lower = lower.path();
        let from = from.path();
        let copied = |patterns: &[&str], target| copied(lower, from, patterns, target).map(|all| all.join("|"));
        assert_eq!(copied(&["a"], to("/x/y")), Ok("x/ 755 0:0|x/y 644 0:0 a".into()));
        assert_eq!(copied(&["a"], to("/x/")), Ok("x/ 755 0:0|x/a 644 0:0 a".into()));
        let in_app = copied(&["a"], to("/app")).unwrap();
        assert!(in_app.ends_with("|app/a 644 0:0 a"), "{in_app}");
        assert_eq!(copied(&["a"], to("/link")).unwrap(), in_app);
        let all = "n/ 755 0:0|n/b 644 0:0 d/b|n/e/ 755 0:0|n/e/c 644 0:0 d/e/c";
        assert_eq!(copied(&["d"], to("/n")), Ok(all.into()));
        assert!(copied(&["a"], to("/file/")).unwrap_err().contains("/file"));
        assert!(copied(&["d"], to("/file")).unwrap_err().contains("cannot copy to non-directory"));
    }

    #[test]
    fn options_change_owners_modes_and_paths() {
        let lower = tree(&[]);
        let from = tree(&["d/e/c", "d/x.md"]);
        let copied = |target| copied(lower.path(), from.path(), &["d/./e", "d/x.md"], target).unwrap().join("|");
        let owned =
            CopyTarget { owner: Some(FileOwner { uid: 5, gid: 6 }), mode: Some("600".parse().unwrap()), ..to("/n/") };
        assert_eq!(copied(owned), "n/ 600 5:6|n/c 600 5:6 d/e/c|n/x.md 600 5:6 d/x.md");
        let parents = CopyTarget { parents: true, ..to("/n/") };
        assert_eq!(copied(parents), "n/ 755 0:0|n/e/ 755 0:0|n/e/c 644 0:0 d/e/c|n/d/ 755 0:0|n/d/x.md 644 0:0 d/x.md");
        let filter = Filter { exclude: Ignore::new(&["c".into()]).unwrap(), ..Filter::default() };
        assert_eq!(copied(CopyTarget { filter, ..to("/n/") }), "n/ 755 0:0|n/x.md 644 0:0 d/x.md");
        let filter = Filter { ignore: Ignore::new(&["d/*\n!d/e".into(), "d/x*".into()]).unwrap(), ..Filter::default() };
        assert_eq!(copied(CopyTarget { filter, ..to("/n/") }), "n/ 755 0:0|n/c 644 0:0 d/e/c");
    }

    #[test]
    fn new_directories_are_made_as_by_mkdir() {
        use std::os::unix::fs::{MetadataExt, PermissionsExt};
        let lower = tree(&["shared/old"]);
        let from = tree(&["private/a", "b", "c"]);
        fs::set_permissions(from.path().join("private"), fs::Permissions::from_mode(0o700)).unwrap();
        fs::set_permissions(lower.path().join("shared"), fs::Permissions::from_mode(0o2775)).unwrap();
        let group = fs::metadata(lower.path().join("shared")).unwrap().gid();
        let copied = |patterns: &[&str], target| copied(lower.path(), from.path(), patterns, target).unwrap();
        assert_eq!(copied(&["private"], to("/n")), ["n/ 755 0:0", "n/a 644 0:0 private/a"]);
        assert_eq!(copied(&["b"], to("/shared/n/"))[1], format!("shared/n/ 2755 0:{group}"));
        assert_eq!(copied(&["b", "c"], to("/n")), ["n 644 0:0 c"]);
        assert_eq!(copied(&["private", "c"], to("/n")), ["n/ 755 0:0", "n/a 644 0:0 private/a", "n/c 644 0:0 c"]);
        assert_eq!(copied(&["none*"], to("/n/")), Vec::<String>::new());
    }

    #[test]
    fn root_and_numbers_need_no_accounts() {
        let ids = |uid, gid| Some(FileOwner { uid, gid });
        assert_eq!(["root:root", "7", "7:root", "app:7"].map(fixed_owner), [ids(0, 0), ids(7, 7), ids(7, 0), None]);
    }
}
