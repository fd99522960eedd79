//! Whole jobs against a bucket that fails. The answers are those that Amazon, Backblaze, MinIO and proxies document.

use skep_proto::model::repository::{Bucket, Confidential};

use super::s3_server::{BUCKET, Fault, Server};
use super::*;
use crate::store::s3::S3;

const ACCESS_KEY: &str = "AKIAEXAMPLE";
const SECRET_KEY: &str = "only/for+tests";
/// A request is repeated only once the bucket has answered, and then at once.
const PATIENT: Patience = Patience { brief: Duration::ZERO, first_pause: Duration::ZERO, ..Patience::JOB };
const INCOMPLETE: Fault =
    Fault::Answer(400, "<Error><Code>IncompleteBody</Code><Message>The body was too small.</Message></Error>");

fn run(world: &World, server: &Server, patience: Patience, job: &Job) -> Result<Outcome, Error> {
    let bucket = Bucket {
        name: BUCKET.into(),
        endpoint: "http://s3.test".into(),
        access_key: ACCESS_KEY.into(),
        secret_key: Confidential(SECRET_KEY.into()),
        ..Bucket::default()
    };
    let store = S3::over(Arc::new(server.clone()), &bucket, PATH, patience)?;
    let mut session = Session::over(Arc::new(store), &world.repository, Arc::default())?;
    session.clock = NO_PAUSES;
    run_in(&session, job, &Progress::default())
}

fn is_first_of_a_job(request: &str) -> bool {
    request.starts_with("GET") && request.ends_with("/config")
}

/// Every other attempt of each request fails, in two backups, a prune, a restore, a verification and a removal.
fn assert_outlasts(fault: Fault) {
    let world = World::new();
    let server = Server::default()
        .with(move |request, earlier| (earlier % 2 == 0 && !is_first_of_a_job(request)).then_some(fault));
    let run = |job| run(&world, &server, PATIENT, &job);
    world.write("file", noise(1, 2000));
    saved(run(Job::Save(world.request(1))));
    world.write("file", noise(2, 2000));
    let backup = saved(run(Job::Save(Save { keep: "last=1".parse().unwrap(), ..world.request(2) })));
    assert_eq!(run(LIST), Ok(listed(vec![backup.clone()])));
    let restored = run(Job::Restore { backup: backup.id.clone(), into: world.at("restored") });
    assert_eq!(restored, Ok(Outcome::Restored(backup.clone())));
    assert_eq!(describe(&world.at("restored")), describe(&world.at("source")));
    assert_eq!(run(VERIFY), Ok(Outcome::Done));
    assert_eq!(run(Job::Remove(removal(&backup))), Ok(Outcome::Done));
    assert_eq!(["/locks/", "/snapshots/", "/data/"].map(|folder| server.count(folder)), [0; 3]);
}

#[test]
fn each_request_outlasts_an_unknown_code() {
    assert_outlasts(INCOMPLETE);
}

#[test]
fn each_request_outlasts_a_proxy_whose_server_is_away() {
    assert_outlasts(Fault::Answer(522, "<html><body>Connection timed out<br></body></html>"));
}

#[test]
fn each_request_outlasts_a_refused_connection() {
    assert_outlasts(Fault::NoConnection);
}

#[test]
fn each_request_outlasts_a_lost_answer() {
    assert_outlasts(Fault::LostAnswer);
}

#[test]
fn each_request_outlasts_a_body_that_breaks_off() {
    assert_outlasts(Fault::BrokenBody);
}

/// The error of a backup whose requests for packs all fail, and the most attempts that one of them got.
fn end_of_backup(fault: Fault, patience: Patience) -> (String, usize) {
    let world = World::new();
    let server = Server::default().with(move |request, _| request.contains("/data/").then_some(fault));
    let error = run(&world, &server, patience, &Job::Save(world.request(1))).unwrap_err();
    let requests = server.requests.lock();
    let attempts = requests.iter().filter(|(request, _)| request.contains("/data/")).map(|(_, count)| *count);
    (error.to_string(), attempts.max().unwrap())
}

#[test]
fn a_permanent_error_ends_a_backup_at_once_with_the_message_of_the_provider() {
    let cap = "<?xml version=\"1.0\"?><Error><Code>AccessDenied</Code><Message>Cannot upload files, storage cap \
               exceeded. See the Caps &amp; Alerts page.</Message></Error>";
    let region = "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region></Error>";
    for (fault, text) in [
        (
            Fault::Answer(403, cap),
            "(AccessDenied: Cannot upload files, storage cap exceeded. See the Caps & Alerts page)",
        ),
        (Fault::Answer(403, "Forbidden"), "denied access (status 403)"),
        (Fault::Answer(404, "<Error><Code>NoSuchBucket</Code></Error>"), "bucket \"bucket\" does not exist"),
        (Fault::Answer(507, "<Error><Code>XMinioStorageFull</Code></Error>"), "no space is left"),
        (Fault::Answer(501, "<Error><Code>NotImplemented</Code></Error>"), "it answered NotImplemented"),
        (Fault::Answer(400, region), "--region eu-west-1"),
        (Fault::Elsewhere, "--region eu-central-1"),
    ] {
        let (error, attempts) = end_of_backup(fault, PATIENT);
        assert!(error.contains(text), "{error}");
        assert_eq!(attempts, 1, "{error}");
    }
}

#[test]
fn an_outage_that_lasts_ends_with_the_message_of_the_provider() {
    let (error, _) = end_of_backup(INCOMPLETE, Patience { outage: Duration::from_millis(20), ..PATIENT });
    assert!(error.contains("it answered IncompleteBody: The body was too small;"), "{error}");
}

#[test]
fn a_message_has_neither_keys_nor_a_signature() {
    let body = "<Error><Code>SignatureDoesNotMatch</Code><Message>Credential=AKIAEXAMPLE/2027, only/for+tests, \
                Signature=fe5f80f77d5fa3beca038a248ff027d0445342fe2855ddc963176630326f1024</Message></Error>";
    let (error, _) = end_of_backup(Fault::Answer(403, body), PATIENT);
    assert!(error.contains("(SignatureDoesNotMatch: Credential=***/2027, ***, Signature=***)"), "{error}");
}

#[test]
fn a_bucket_that_has_never_answered_is_not_waited_for() {
    let server = Server::default().with(|_, _| Some(Fault::NoConnection));
    assert!(matches!(run(&World::new(), &server, PATIENT, &LIST), Err(Error::Unreachable { .. })));
    assert_eq!(server.requests.lock().values().sum::<usize>(), 1);
}

#[test]
fn a_restore_does_not_wait_for_a_bucket_that_only_reads() {
    let world = World::new();
    let server = Server::default();
    world.write("file", "rows");
    let backup = saved(run(&world, &server, PATIENT, &Job::Save(world.request(1))));
    let no_quorum = Fault::Answer(503, "<Error><Code>SlowDownWrite</Code></Error>");
    let reading = server.with(move |request, _| (!request.starts_with("GET")).then_some(no_quorum));
    let patience = Patience { brief: Duration::ZERO, ..Patience::RESTORE };
    let job = Job::Restore { backup: backup.id.clone(), into: world.at("restored") };
    assert_eq!(run(&world, &reading, patience, &job), Ok(Outcome::Restored(backup)));
}
