use std::fs;
use std::hash::{DefaultHasher, Hasher};
use std::os::unix::fs::symlink;

use indicatif::ProgressBar;
use skep_proto::digest::Digest;
use skep_proto::model::sent_files::{Content, MAX_BYTES, MAX_ENTRIES};
use skep_proto::model::stack::wanted::checkout::ClientPath;
use tempfile::TempDir;

use super::cache::{Cache, Stamp};
use super::*;

struct Project(TempDir);

impl Project {
    fn with(files: &[&str]) -> Self {
        let project = Self(tempfile::tempdir().unwrap());
        files.iter().for_each(|path| project.write(path, path));
        project
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn source(&self, path: &str) -> Source {
        let project = self.0.path().to_owned();
        let nested = vec!["data".into()];
        Source {
            path: path.into(),
            root: project.join(path).components().collect(),
            project,
            nested,
            left_out: Vec::new(),
        }
    }

    fn listing(&self, path: &str) -> Option<Listing> {
        scan::scan(&[self.source(path)], &mut Budget::default(), None).unwrap().remove(path)
    }

    fn names(&self, path: &str) -> Vec<String> {
        self.listing(path).unwrap().0.into_keys().map(|name| String::from_utf8(name).unwrap()).collect()
    }
}

#[test]
fn ignored_and_nested_paths_and_git_are_left_out() {
    let project = Project::with(&["a", ".git/HEAD", "data/x", "logs/x", "logs/deep/keep", "logs/other/x", "sub/b.tmp"]);
    project.write(".skepignore", "logs\n!logs/deep/keep\n**/*.tmp\ndata\n");
    assert_eq!(project.names("."), ["", ".skepignore", "a", "logs", "logs/deep", "logs/deep/keep", "sub"]);
    assert_eq!(project.names("./sub"), [""]);
    assert_eq!(project.names("./.git"), ["", "HEAD"]);
    assert_eq!(project.listing("./data"), None);
}

#[test]
fn only_the_root_is_followed_and_another_checkout_has_the_same_id() {
    let [one, other] = [(); 2].map(|()| {
        let project = Project::with(&["real/a", "outside/secret"]);
        symlink("real", project.0.path().join("conf")).unwrap();
        symlink("../outside", project.0.path().join("real/link")).unwrap();
        project
    });
    assert_eq!(one.names("./conf"), ["", "a", "link"]);
    assert_eq!(one.listing("./conf").unwrap().0[&b"link"[..]].content, Content::Link(b"../outside".into()));
    assert_eq!(one.listing("./conf").unwrap().id(), other.listing("./conf").unwrap().id());
    assert_eq!(one.names("./real/a"), [""]);
}

#[test]
fn too_much_is_refused_with_the_limit_and_the_ways_out() {
    let project = Project::with(&["a/1", "a/2"]);
    for (entries, bytes) in [(MAX_ENTRIES - 2, 0), (0, MAX_BYTES - 5)] {
        let mut budget = Budget::default();
        budget.entries = entries;
        budget.bytes = bytes;
        let error = scan::scan(&[project.source("./a")], &mut budget, None).unwrap_err().to_string();
        for part in ["250,000 files or 4 GiB", ".skepignore", "--keep-data ./a"] {
            assert!(error.contains(part), "{error}");
        }
    }
}

#[test]
fn a_hash_is_remembered_unless_its_file_has_just_changed() {
    let project = Project::with(&["a"]);
    let caches = tempfile::tempdir().unwrap();
    let file = project.0.path().join("a");
    let is_read = |seconds_later| {
        let mut cache = Cache::open(Some(caches.path()), &file);
        let mut is_read = false;
        cache.now = std::os::unix::fs::MetadataExt::ctime(&file.metadata().unwrap()) + seconds_later;
        let compute = || {
            is_read = true;
            Ok(Digest::of(b"a"))
        };
        assert_eq!(cache.get(Stamp::of(&file.metadata().unwrap()), compute).unwrap(), Digest::of(b"a"));
        cache.save();
        is_read
    };
    assert_eq!([0, 0, 10, 10].map(is_read), [true, true, true, false]);
    project.write("a", "longer");
    assert!(is_read(10));
}

#[test]
fn a_change_is_seen_by_a_watch_and_fails_an_upload() {
    let project = Project::with(&["conf/a", "conf/data/x"]);
    let source = project.source("./conf");
    let listing = project.listing("./conf").unwrap();
    let look = || {
        let mut seen = DefaultHasher::new();
        source.look(&mut seen);
        seen.finish()
    };
    let before = look();
    let upload =
        upload::Upload { source: source.clone(), listing, base: String::new(), changes: None, positions: vec![0] };
    project.write("conf/data/y", "");
    assert_eq!(look(), before);
    upload.write(std::io::sink(), &ProgressBar::hidden()).unwrap();
    project.write("conf/a", "other");
    assert_ne!(look(), before);
    assert!(upload.write(std::io::sink(), &ProgressBar::hidden()).is_err());
}

#[test]
fn flags_name_a_mounted_path_in_any_spelling() {
    let on = |absolute: &str| ClientPath { absolute: absolute.into(), ..ClientPath::default() };
    let paths = [("./data".into(), on("/p/data")), ("~/media".into(), on("/home/u/media"))].into();
    let checkout = Checkout { directory: "/p".into(), paths, ..Checkout::default() };
    for (given, path) in
        [("data/", "./data"), ("./data", "./data"), ("/home/u/media", "~/media"), ("~/media", "~/media")]
    {
        assert_eq!(mounted(given, &checkout).unwrap(), path);
    }
    let error = mounted("data/x", &checkout).unwrap_err();
    assert_eq!(error.to_string(), "no service mounts data/x: name one of ./data, ~/media");
}

#[test]
fn git_says_what_is_tracked_also_in_a_repository_inside_and_of_a_mounted_file() {
    use Tracking::{Ignored, Tracked, Untracked};
    let project = Project::with(&["app/src/code", "app/new", "app/uploads/photo", "app/theme/style"]);
    let of = |mounted: &str, path: &str| {
        let mut listing = project.listing(mounted).unwrap();
        tracking::mark(&mut listing, &project.source(mounted).root);
        listing.0[path.as_bytes()].tracking
    };
    project.write(".gitignore", "uploads\n");
    for line in ["init -q", "add app/src", "-C app/theme init -q", "-C app/theme add style"] {
        assert!(
            std::process::Command::new("git").args(line.split(' ')).current_dir(&project.0).status().unwrap().success()
        );
    }
    let paths = ["src", "src/code", "theme/style", "new", "uploads", "uploads/photo"];
    assert_eq!(paths.map(|path| of("./app", path)), [Tracked, Tracked, Tracked, Untracked, Ignored, Ignored]);
    assert_eq!(["./app/src/code", "./app/uploads/photo"].map(|file| of(file, "")), [Tracked, Ignored]);
}

#[test]
fn git_says_which_files_its_commits_had() {
    let project = Project::with(&["app/index.php", "app/old/install.php", "app/missing.php", "other/upload"]);
    let commit = "-c user.name=test -c user.email=test@example.test -c commit.gpgsign=false commit -qm change";
    for line in ["init -q", "add .", commit, "rm -q app/old/install.php other/upload", commit] {
        let status = std::process::Command::new("git").args(line.split(' ')).current_dir(&project.0).status();
        assert!(status.unwrap().success(), "{line}");
    }
    let knows = |files: &str| {
        tracking::were_deleted(&project.source("./app").root, &files.split(' ').map(str::to_owned).collect::<Vec<_>>())
    };
    assert_eq!(["old/install.php missing.php", "old/install.php upload"].map(knows), [true, false]);
}
