//! The vectors of a backup's cut (BC).

use types::VnodeId;
use wire::backup::{self, Cut, CutId, CutPage, Request as Step};
use wire::{ApiKey, Payload, Request, Response};

use super::{check_request, check_response};

fn check_result(name: &str, result: backup::Response) {
    check_response(name, 1, ApiKey::Backup, Response::Ok(Payload::Backup(result)));
}

#[test]
fn cuts() {
    let cut = CutId(7);
    check_request("BC1", 1, Request::Backup(Step::BeginCut));
    check_result("BC2", backup::Response::CutBegun(cut));
    check_request("BC3", 1, Request::Backup(Step::PollCut { cut }));
    check_result("BC4", backup::Response::Cut(None));
    let made = Cut { vnodes: vec![VnodeId(1)], missing: vec![VnodeId(2)], is_atomic: false };
    check_result("BC5", backup::Response::Cut(Some(made)));
    check_request("BC6", 1, Request::Backup(Step::ReadCut { cut, vnode: VnodeId(1), position: 3, len: 4 }));
    check_result("BC7", backup::Response::CutPage(CutPage { bytes: "t".into(), is_last: true }));
    check_request("BC8", 1, Request::Backup(Step::EndCut { cut }));
}
