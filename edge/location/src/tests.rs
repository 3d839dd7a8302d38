#![allow(clippy::unwrap_used)]

use std::fs::{self, File};
use std::ops::Range;
use std::sync::Mutex;

use archive::ErrorKind::{Corrupt, Denied, Exists, NotFound, Unavailable};
use archive::LIST_PAGE_MAX;
use futures_util::FutureExt as _;
use load::s3::http::{Message, serve};
use load::s3::{Fault, Minio, Proxy, variables};

use super::*;

const PATH: &str = "objects/a";

fn put(path: &str, text: &'static str) -> Request {
    Request::Put { path: path.into(), data: vec![text[..1].into(), text[1..].into()] }
}

fn get(range: Range<u64>) -> Request {
    Request::Get { path: PATH.into(), range }
}

fn list(after: Option<&str>) -> Request {
    Request::List { directory: "objects".into(), after: after.map(Into::into) }
}

fn delete() -> Request {
    Request::Delete { path: PATH.into() }
}

async fn names(location: &Location, after: Option<&str>) -> Vec<String> {
    let Reply::Listed(page) = location.perform(list(after)).await.unwrap() else { panic!("not a listing") };
    page.into_iter().map(|(path, _)| path).collect()
}

async fn fails(location: &Location, request: Request, kind: ErrorKind, text: &str) {
    let error = location.perform(request).await.unwrap_err();
    assert!(
        error.kind == kind && error.detail.contains(text) && error.detail.contains(location.name()),
        "{error:?}"
    );
}

async fn directory() -> (tempfile::TempDir, Location) {
    let dir = tempfile::tempdir().unwrap();
    let location = Location::open(dir.path().to_str().unwrap()).unwrap();
    location.create().await.unwrap();
    (dir, location)
}

fn bucket(name: &str, port: u16, more: &[(&str, &str)]) -> Location {
    let more = more.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
    Location::open_with(name, variables(port).into_iter().chain(more))
        .unwrap()
        .with_retry_period(Duration::ZERO)
}

/// A store that gives scripted responses. It acts as an HTTP proxy, so it can have any host name.
struct Fake {
    location: Location,
    responses: Arc<Mutex<Vec<Message>>>,
    requests: std::sync::mpsc::Receiver<String>,
}

impl Fake {
    fn new(host: &str) -> Self {
        let responses = Arc::<Mutex<Vec<Message>>>::default();
        let (sender, requests) = std::sync::mpsc::channel();
        let script = responses.clone();
        let port =
            serve(move |request| sender.send(request.head).ok().and(script.lock().unwrap().pop())).unwrap();
        let endpoint = format!("http://{host}");
        let proxy = format!("http://127.0.0.1:{port}");
        let more = [("AWS_ENDPOINT_URL", &*endpoint), ("AWS_PROXY_URL", &proxy), ("AWS_REGION", "eu-west-1")];
        Self { location: bucket("s3://bucket/p", port, &more), responses, requests }
    }

    fn answering(&self, responses: &[Message]) -> &Location {
        *self.responses.lock().unwrap() = responses.iter().rev().cloned().collect();
        &self.location
    }

    /// Returns the head of the last HTTP request.
    async fn succeeds(&self, request: Request, responses: &[Message]) -> String {
        self.answering(responses).perform(request).await.unwrap();
        self.requests.try_iter().last().unwrap()
    }
}

fn ok(body: &str) -> Message {
    Message::response(200, body)
}

fn error(status: u16, code: &str) -> Message {
    Message::error(status, code, "message")
}

async fn conforms(location: &Location) {
    assert!(names(location, None).await.is_empty());
    // The second time, a versioned bucket has a delete marker.
    for _ in 0..2 {
        fails(location, get(0..1), NotFound, PATH).await;
        location.perform(put(PATH, "first")).await.unwrap();
        fails(location, put(PATH, "second"), Exists, PATH).await;
        assert_eq!(location.perform(get(1..3)).await, Ok(Reply::Data("ir".into())));
        assert_eq!(location.perform(get(0..u64::MAX)).await, Ok(Reply::Data("first".into())));
        fails(location, get(5..6), Corrupt, PATH).await;
        location.perform(delete()).await.unwrap();
        location.perform(delete()).await.unwrap();
    }
    for path in ["objects/c/d", "objects/b", "objects2/e"] {
        location.perform(put(path, "data")).await.unwrap();
    }
    assert_eq!(names(location, None).await, ["objects/b", "objects/c/d"]);
    assert_eq!(names(location, Some("objects/b")).await, ["objects/c/d"]);
    fails(location, put("objects/../../x", "data"), Denied, "invalid path").await;
}

#[tokio::test]
async fn a_directory_conforms_and_removes_abandoned_files() {
    let (dir, location) = directory().await;
    conforms(&location).await;
    let [old, new] = ["old", "new"].map(|name| dir.path().join(".incoming").join(name));
    File::create(&old).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    File::create(&new).unwrap();
    location.perform(put(PATH, "data")).await.unwrap();
    let left: Vec<_> =
        fs::read_dir(new.parent().unwrap()).unwrap().map(|file| file.unwrap().path()).collect();
    assert_eq!(left, [new]);
}

#[tokio::test]
async fn an_unmounted_directory_is_unavailable_and_stays_empty() {
    let (dir, location) = directory().await;
    for removed in [&dir.path().join("objects"), dir.path()] {
        fs::remove_dir(removed).unwrap();
        for request in [put(PATH, "data"), get(0..1), list(None), delete()] {
            fails(&location, request, Unavailable, "mounted").await;
        }
    }
    assert!(!dir.path().exists());
}

#[tokio::test]
async fn a_later_page_sees_changes_to_the_directory() {
    let (dir, location) = directory().await;
    let all: Vec<_> = (0..LIST_PAGE_MAX + 2).map(|number| format!("objects/{number:04}")).collect();
    all.iter().for_each(|path| fs::write(dir.path().join(path), "").unwrap());
    assert_eq!(names(&location, None).await, all[..LIST_PAGE_MAX]);
    fs::rename(dir.path().join("objects/1000"), dir.path().join("objects/2000")).unwrap();
    assert_eq!(names(&location, Some("objects/0999")).await, ["objects/1001", "objects/2000"]);
}

#[tokio::test]
async fn a_hung_mount_holds_a_bounded_number_of_threads_and_only_of_one_kind() {
    let (dir, location) = directory().await;
    // Opening a FIFO blocks, as on a hung mount. The runtime must end nevertheless.
    assert!(std::process::Command::new("mkfifo").arg(dir.path().join(PATH)).status().unwrap().success());
    for _ in 0..=CONCURRENCY[0] {
        assert!(tokio::task::unconstrained(location.perform(get(0..1))).now_or_never().is_none());
    }
    assert_eq!(location.limits[0].available_permits(), 0);
    location.perform(put("objects/b", "data")).await.unwrap();
}

#[tokio::test]
async fn unsafe_locations_are_refused() {
    for name in
        ["s3://key:secret@bucket", "s3://bucket/p?key=secret", "gs://bucket", "s3://b--use1-az4--x-s3", ""]
    {
        assert!(!Location::open(name).unwrap_err().detail.contains("secret"));
    }
    let (dir, _) = directory().await;
    let [data, link, missing] = ["objects", "link", "missing"].map(|name| dir.path().join(name));
    std::os::unix::fs::symlink(&data, &link).unwrap();
    for (path, problem) in [(link, "data directory"), (".".into(), "absolute"), (missing, "create or mount")]
    {
        let location = Location::open(path.to_str().unwrap()).unwrap();
        assert!(
            location.check_outside([data.clone(), data.clone()]).await.unwrap_err().detail.contains(problem)
        );
    }
    let port = serve(|_| Some(Message::response(404, ""))).unwrap();
    let metadata = [("AWS_METADATA_ENDPOINT", format!("http://127.0.0.1:{port}"))];
    fails(&Location::open_with("s3://bucket", metadata).unwrap(), list(None), Unavailable, "no credentials")
        .await;
}

#[tokio::test]
async fn errors_are_classified_by_their_code() {
    let aws = Fake::new("s3.amazonaws.com");
    let mut moved = error(301, "PermanentRedirect");
    moved.head.push_str("x-amz-bucket-region: us-west-2\r\n");
    for (request, response, kind, text) in [
        (get(0..1), error(404, "NoSuchBucket"), Unavailable, "404 NoSuchBucket: message"),
        (delete(), Message::response(404, "a gateway's page"), Unavailable, "404"),
        // Also how a missing object looks without `s3:ListBucket`.
        (get(0..1), error(403, "AccessDenied"), Denied, "AccessDenied"),
        (get(0..1), error(403, "InvalidObjectState"), Denied, "archive storage class"),
        (get(1..2), ok("the range was ignored"), Unavailable, "1..2"),
        (list(None), moved, Denied, "set AWS_REGION to us-west-2"),
        (put(PATH, "data"), error(409, "ConditionalRequestConflict"), Unavailable, "Conflict"),
        (delete(), error(403, "RetentionPolicyNotMet"), Denied, "Retention"),
        (delete(), error(409, "ObjectLockedByBucketPolicy"), Denied, "Locked"),
    ] {
        fails(aws.answering(&[response.clone(), response]), request, kind, text).await;
    }
    assert!(aws.succeeds(put(PATH, "data"), &[ok("")]).await.contains("x-amz-checksum-sha256: "));
}

#[tokio::test]
async fn a_repeated_put_accepts_only_its_own_object() {
    let store = Fake::new("store");
    let finding = |content| [error(500, "InternalError"), error(412, "PreconditionFailed"), ok(content)];
    store.succeeds(put(PATH, "mine"), &finding("mine")).await;
    fails(store.answering(&finding("your")), put(PATH, "mine"), Exists, "412").await;
}

#[tokio::test]
async fn each_provider_gets_the_headers_that_it_needs() {
    let google = Fake::new("storage.googleapis.com");
    let head = google.succeeds(put(PATH, "data"), &[ok("")]).await;
    assert!(head.contains("x-goog-if-generation-match: 0") && !head.contains("x-amz-"), "{head}");
    let head = google.succeeds(delete(), &[error(404, "NoSuchKey")]).await;
    assert!(head.starts_with("DELETE") && !head.contains("x-goog-"), "{head}");

    let r2 = Fake::new("account.r2.cloudflarestorage.com");
    let head = r2.succeeds(put(PATH, "data"), &[error(429, "TooManyRequests"), ok("")]).await;
    assert!(
        head.contains("/auto/s3/") && head.contains("if-none-match: *") && !head.contains("checksum"),
        "{head}"
    );
    fails(
        r2.answering(&[error(409, "ObjectLockedByBucketPolicy"), ok("d")]),
        put(PATH, "data"),
        Exists,
        "409",
    )
    .await;

    let demand = Message::error(400, "InvalidRequest", "Content-MD5 is required with Object Lock");
    let head = Fake::new("store").succeeds(put(PATH, "data"), &[demand, ok("")]).await;
    assert!(head.contains("x-amz-checksum-sha256: "), "{head}");
}

#[tokio::test]
async fn a_listing_continues_past_short_pages_and_must_be_ordered() {
    let page = |content: &str| ok(&format!("<ListBucketResult>{content}</ListBucketResult>"));
    let time = "<LastModified>2020-01-01T00:00:00Z</LastModified>";
    let [folder, a, b] = ["", "a", "b"].map(|name| {
        format!("<Contents><Key>p/objects/{name}</Key><Size>{}</Size>{time}</Contents>", name.len())
    });
    let store = Fake::new("store");
    let more = "<NextContinuationToken>t</NextContinuationToken>";
    let pages = [page(&(folder + &a + more)), page(more), page(&b)];
    assert_eq!(names(store.answering(&pages), None).await, ["objects/a", "objects/b"]);
    fails(store.answering(&[page(&(b + &a))]), list(None), Denied, "order").await;
}

#[tokio::test]
#[ignore = "needs minio"]
async fn minio_conforms_with_each_bucket_protection() {
    let minio = Minio::start(&std::env::temp_dir(), "plain").unwrap();
    minio.create_protected_buckets().unwrap();
    let proxy = Proxy::start(minio.port).unwrap();
    for name in ["s3://plain", "s3://versioned/a b/", "s3://locked/p"] {
        conforms(&bucket(name, proxy.port, &[])).await;
    }
    let kms = [("AWS_SERVER_SIDE_ENCRYPTION", "aws:kms"), ("AWS_SSE_KMS_KEY_ID", "test")];
    conforms(&bucket("s3://plain/kms", minio.port, &kms)).await;
    assert!(minio.request("GET", "plain/kms/objects/b", &["--include"]).unwrap().contains("aws:kms"));
    // Under AWS's host name, uploads carry a checksum, which MinIO verifies.
    let through = format!("http://127.0.0.1:{}", minio.port);
    conforms(&bucket(
        "s3://locked/aws",
        0,
        &[("AWS_ENDPOINT_URL", "http://s3.amazonaws.com"), ("AWS_PROXY_URL", &through)],
    ))
    .await;
    fails(&bucket("s3://missing", minio.port, &[]), get(0..1), Unavailable, "NoSuchBucket").await;

    proxy.inject(Fault::LostReply, u64::MAX);
    bucket("s3://plain", proxy.port, &[]).perform(put(PATH, "data")).await.unwrap();
    let limited = minio.variables_allowing(&["s3:GetObject", "s3:PutObject", "s3:ListBucket"]).unwrap();
    let limited = Location::open_with("s3://plain", limited).unwrap();
    fails(&limited, put(PATH, "other"), Exists, "412").await;
    fails(&limited, delete(), Denied, "AccessDenied").await;
}
