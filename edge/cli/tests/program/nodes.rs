//! Nodes that go and rings that grow, as a shell sees it, against scripted brokers.

use crate::shell::fake::Fake;
use crate::shell::fake::cluster::follows;
use crate::shell::{refused, said};
use types::{NodeId, VnodeId};
use wire::response::{Flag, GroupMember, GroupState, Standing, VnodeInfo, VnodeMove};

fn vnode(number: u32) -> VnodeInfo {
    VnodeInfo {
        vnode: VnodeId(number.into()),
        token: number << 30,
        places: 1 << 30,
        members: vec![NodeId(2), NodeId(1)],
        leader: Some(NodeId(2)),
        topics: number,
        group: GroupState {
            told_by: Some(NodeId(2)),
            commit: 9,
            members: vec![follows(NodeId(1)), follows(NodeId(2))],
        },
    }
}

/// Two nodes and three vnodes.
fn two_nodes() -> Fake {
    let fake = Fake::start();
    fake.with(|state| {
        state.cluster.add(1, "n1", None);
        state.cluster.add(2, "n2", None);
        state.cluster.ring = (0..3).map(vnode).collect();
    });
    fake
}

#[test]
fn a_drain_is_waited_for_and_a_drained_node_removed() {
    let fake = two_nodes();
    let error = refused(&fake, &["cluster", "remove", "n2"]);
    assert!(
        error.starts_with("Error: node_not_drained\nRun `malachi cluster drain NODE --wait` first."),
        "{error}"
    );
    let drained = said(&fake, &["cluster", "drain", "n2", "--wait"]);
    assert_eq!(
        drained,
        "draining \"n2\", which is a member of 3 vnode(s) (0, 1, 2), and of the cluster group, and has no segment\n\
         left: 2 vnode(s) and the cluster group\n\
         left: 1 vnode(s) and the cluster group\n\
         drained \"n2\": it is a member of no group and holds no copy\n"
    );
    let id = NodeId(2).to_string();
    let tried = said(&fake, &["cluster", "remove", &id, "--dry-run"]);
    assert_eq!(tried, "would remove \"n2\", which is a member of no vnode, and has no segment\n");
    assert!(said(&fake, &["cluster", "remove", &id]).starts_with("removed \"n2\""));
    assert!(refused(&fake, &["cluster", "drain", "n2"]).contains("no node \"n2\"; it has n1"));
}

#[test]
fn a_drain_can_be_taken_back_and_a_lost_node_forced_out() {
    let fake = two_nodes();
    said(&fake, &["cluster", "drain", "n2"]);
    assert!(said(&fake, &["cluster", "undrain", "n2"]).starts_with("active again: \"n2\""));
    let status = said(&fake, &["cluster", "status"]);
    assert!(status.lines().any(|line| line.starts_with("n2\tactive\talive\tyes\t")), "{status}");
    assert!(said(&fake, &["cluster", "remove", "n2", "--force"]).starts_with("removed \"n2\""));
}

#[test]
fn the_ring_shows_who_has_which_share() {
    let fake = two_nodes();
    assert_eq!(
        said(&fake, &["ring"]),
        "0\t0\t25.000\tn2,n1\tn2\t0\twhole\n1\t1073741824\t25.000\tn2,n1\tn2\t1\twhole\n\
         2\t2147483648\t25.000\tn2,n1\tn2\t2\twhole\n"
    );
}

/// The one that is asked first, the one that moves vnodes, and what is to move.
fn two_to_move() -> (Fake, Fake) {
    let (fake, leader) = (two_nodes(), two_nodes());
    let address = leader.address.clone();
    fake.with(|state| {
        state.cluster.leader = Some(NodeId(2));
        state.cluster.nodes[1].client = Some(address.into());
    });
    leader.with(|state| {
        let moved =
            |vnode, add: Vec<NodeId>| VnodeMove { vnode: VnodeId(vnode), add, remove: vec![NodeId(2)] };
        state.cluster.moves = vec![moved(1, vec![NodeId(1)]), moved(2, Vec::new())];
    });
    (fake, leader)
}

#[test]
fn a_rebalance_is_planned_without_being_done() {
    let (fake, leader) = two_to_move();
    assert_eq!(
        said(&fake, &["rebalance", "--dry-run"]),
        "2 vnode(s) would have other members\nvnode 1: n1 comes, then n2 goes\n\
         vnode 2: nobody comes, then n2 goes\n"
    );
    let plan: serde_json::Value =
        serde_json::from_str(&said(&fake, &["rebalance", "--dry-run", "--json"])).unwrap();
    assert_eq!(
        plan,
        serde_json::json!({
            "move_count": 2,
            "moves": [
                { "vnode": 1, "add": ["n1"], "remove": ["n2"] },
                { "vnode": 2, "add": [], "remove": ["n2"] },
            ],
            "refusal": null,
        })
    );
    assert_eq!(leader.with(|state| state.cluster.moves.len()), 2, "a trial changes nothing");
}

#[test]
fn a_rebalance_goes_on_until_nothing_is_left_to_move() {
    let (fake, leader) = two_to_move();
    let done = said(&fake, &["rebalance"]);
    assert!(done.starts_with("1 vnode(s) to move\nrebalanced: 2 vnode(s) have other members now"), "{done}");
    assert!(leader.with(|state| state.cluster.moves.is_empty()));
    assert_eq!(said(&fake, &["rebalance", "--json"]), "{\"moved\":0}\n");
    assert!(said(&fake, &["rebalance", "--dry-run"]).starts_with("0 vnode(s) would have"));
    fake.with(|state| state.cluster.leader = Some(NodeId(9)));
    let error = refused(&fake, &["rebalance"]);
    assert!(error.starts_with("Error: not_lease_holder\nNo node is known to lead"), "{error}");
}

#[test]
fn a_switch_goes_on_once_every_node_can_honour_it() {
    let fake = two_nodes();
    let flag = |name: &'static str, enabled, lacking: &[&'static str]| Flag {
        name: name.into(),
        known: true,
        enabled,
        lacking: lacking.iter().map(|name| (*name).into()).collect(),
    };
    fake.with(|state| state.cluster.flags = vec![flag("late", false, &["n2"]), flag("new", false, &[])]);
    assert_eq!(said(&fake, &["flag", "list"]), "late\tno\tyes\tn2\nnew\tno\tyes\t\n");
    for args in [&["flag", "enable", "late"][..], &["flag", "enable", "late", "--dry-run"]] {
        let error = refused(&fake, args);
        let line = "Error: these nodes are not alive or do not support that flag: n2. Upgrade them, or take them \
                    out of the cluster (malachi cluster remove), then run this again\n";
        assert_eq!(error, line, "{args:?}");
    }
    assert!(refused(&fake, &["flag", "enable", "none"]).contains("do not support that flag: n1, n2."));
    assert_eq!(said(&fake, &["flag", "enable", "new", "--dry-run"]), "new would be put on, for good\n");
    assert!(!fake.with(|state| state.cluster.flags[1].enabled), "a trial changes nothing");
    assert_eq!(said(&fake, &["flag", "enable", "new"]), "new is on, for good\n");
    assert_eq!(said(&fake, &["flag", "enable", "new"]), "new is on, for good\n", "once more is no harm");
    let json: serde_json::Value = serde_json::from_str(&said(&fake, &["flag", "list", "--json"])).unwrap();
    let new = serde_json::json!({ "name": "new", "known": true, "enabled": true, "lacking": [] });
    assert_eq!((json["flags"].as_array().unwrap().len(), &json["flags"][1]), (2, &new));
}

/// What a person at night must see: which group is short, of whom, and how far that is.
#[test]
fn members_that_do_not_follow_are_named_with_how_far_they_are() {
    let fake = two_nodes();
    let member = |node, votes, standing, held| GroupMember { node: NodeId(node), votes, standing, held };
    let state = |members| GroupState { told_by: Some(NodeId(2)), commit: 90_000, members };
    fake.with(|state_of| {
        let cluster = &mut state_of.cluster;
        cluster.add(3, "n3", None);
        let whole = [1, 2].map(|node| member(node, true, Standing::Follows, 90_000));
        let learner = member(3, false, Standing::CatchingUp, 1_200);
        cluster.ring[0].members.push(NodeId(3));
        cluster.ring[0].group = state([&whole[..], &[learner]].concat());
        let silent = member(1, true, Standing::Silent, 88_000);
        cluster.ring[1].group = state(vec![whole[1], silent, member(3, true, Standing::Lost, 0)]);
        cluster.ring[2].group = GroupState::default();
        let stopped = member(1, true, Standing::Stopped, 90_000);
        cluster.group = Some(state(vec![whole[1], stopped, member(3, false, Standing::Follows, 90_000)]));
    });
    let status = said(&fake, &["cluster", "status"]);
    let lines: Vec<&str> = status.lines().filter(|line| line.contains("whole")).collect();
    assert_eq!(
        lines,
        [
            "groups_whole\t0 of 4",
            "not_whole\tthe cluster group: 1 of 3 members vote and follow; n1 takes no part until its next start: \
             its Raft log failed, n3 has caught up and is about to get its vote",
            "not_whole\tvnode 0: 2 of 3 members vote and follow; n3 is catching up (entry 1,200 of 90,000)",
            "not_whole\tvnode 1: 1 of 3 members vote and follow; n1 is not heard of (entry 88,000 of 90,000), \
             n3 has lost what it had and is being replaced",
            "not_whole\tvnode 2: its leader is not known or does not answer",
        ]
    );
    let other = NodeId(9);
    fake.with(|state| state.cluster.unlisted = vec![other]);
    let told =
        format!("not_listed\t{other} is connected: it is new, was removed, or has the name of another node");
    assert!(said(&fake, &["cluster", "status"]).lines().any(|line| line == told));
    let ring = said(&fake, &["ring"]);
    assert!(ring.lines().next().unwrap().ends_with("\tn3 is catching up (entry 1,200 of 90,000)"), "{ring}");
    let json: serde_json::Value =
        serde_json::from_str(&said(&fake, &["cluster", "status", "--json"])).unwrap();
    assert_eq!((&json["groups_not_whole"], json["not_whole"].as_array().unwrap().len()), (&4.into(), 4));
    assert_eq!(json["group"]["members"][1]["standing"], "stopped");
}

#[test]
fn members_that_come_and_go_are_named() {
    let fake = two_nodes();
    fake.with(|state| {
        state.cluster.ring.truncate(1);
        // n2 and another are members, n2 and n1 shall be.
        state.cluster.ring[0].group.members[0] = follows(NodeId(3));
    });
    let id = NodeId(3).to_string();
    let status = said(&fake, &["cluster", "status"]);
    let told = format!(
        "not_whole\tvnode 0: 2 of 2 members vote and follow; n1 is to become a member, {id} is to leave"
    );
    assert!(status.lines().any(|line| line == told), "{status}");
}

#[test]
fn a_ring_grows_step_by_step_at_whoever_changes_it() {
    let leader = two_nodes();
    let fake = two_nodes();
    let address = leader.address.clone();
    fake.with(|state| {
        state.cluster.leader = Some(NodeId(2));
        state.cluster.nodes[1].client = Some(address.into());
    });
    let plan = said(&fake, &["reshard", "--to", "5", "--dry-run"]);
    assert_eq!(plan, "3 to 5 vnodes in 2 step(s)\nsplit 0 into 3 at 3\nand 1 more\n");
    let done = said(&fake, &["reshard", "--to", "5"]);
    assert_eq!(done, "4 vnodes, 5 are wanted\nresharded: the ring now has 5 vnodes\n");
    assert_eq!(said(&fake, &["reshard", "--to", "5", "--json"]), "{\"vnodes\":5}\n");
    assert_eq!(leader.with(|state| state.cluster.ring.len()), 5);
    assert_eq!(fake.with(|state| state.cluster.ring.len()), 3, "the node that was asked first only said who");
}

#[test]
fn a_ring_nobody_changes_is_said_to_be_so() {
    let fake = two_nodes();
    fake.with(|state| state.cluster.leader = Some(NodeId(9)));
    let error = refused(&fake, &["reshard", "--to", "5"]);
    assert!(error.starts_with("Error: not_lease_holder\nNo node is known to lead"), "{error}");
}
