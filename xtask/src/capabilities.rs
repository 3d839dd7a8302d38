//! What a test can require of the machine, with `#[ignore = "needs netns, tmpfs"]`.

/// Each capability's name, and a `sh -e` script that succeeds only if the capability works on this machine.
const PROBES: &[(&str, &str)] = &[
    ("chromium", r#""${CHROMIUM:-chromium}" --version"#),
    ("ext4", EXT4),
    ("faketime", FAKETIME),
    ("haproxy", "haproxy -v"),
    ("ipv6", "grep -q ' lo$' /proc/net/if_inet6"),
    ("java", JAVA),
    ("kcat", "kcat -V"),
    ("minio", "minio --version; curl --version"),
    ("netns", NETNS),
    (
        "nftables",
        "unshare --net nft 'add table inet t; add chain inet t c; add rule inet t c meta length > 1 drop'",
    ),
    ("node", NODE),
    // From 3.2 on, `x509 -req` writes no certificate of version 1.
    ("openssl", r"openssl version | grep -E '^OpenSSL (1\.1|3\.[01])\.'"),
    ("prometheus", "prometheus --version; promtool --version"),
    ("python", "python3 -c 'import ensurepip, lzma, sys; sys.exit(sys.version_info < (3, 15))'"),
    ("strace", "sleep 1 & strace -qq -e trace=fsync -e inject=fsync:delay_exit=1s -p $!"),
    ("tmpfs", r#"dir=$(mktemp -d); trap 'rmdir "$dir"' EXIT; mount -t tmpfs probe "$dir"; umount "$dir""#),
    ("two-releases", r#": "${DRILL_NEW_BINARY:?run make drill-upgrade}""#),
];

/// JDK 25 and Maven 3.10, or later.
const JAVA: &str = r"
    javac --release 25 --version
    mvn -B --version | grep -E 'Apache Maven (3\.[1-9][0-9]|[4-9])\.'";

/// Node.js 26 or later, as `engines` in `console/package.json` requires.
pub(crate) const NODE: &str =
    "npm --version; node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)'";

/// Mounts ext4 on a loop device, freezes and thaws it, and shuts it down without a flush.
const EXT4: &str = r#"
    dir=$(mktemp -d)
    trap 'umount "$dir/volume" || true; rm -r "$dir"' EXIT
    cd "$dir"
    truncate -s 16M image
    mkfs.ext4 -q image
    mkdir volume
    mount -o loop image volume
    fsfreeze --freeze volume
    fsfreeze --unfreeze volume
    perl -e 'open(F, "<", "volume") && ioctl(F, 0x8004587d, $flags = pack("L", 2)) or die $!'"#;

/// The dynamic loader expands `$LIB`, and only warns if the library is missing.
const FAKETIME: &str = "
    LD_PRELOAD='/usr/$LIB/faketime/libfaketimeMT.so.1' FAKETIME='2001-06-01 00:00:00' date +%Y |
    grep -qx 2001";

/// Containers often permit only some of the operations that the partition tests use, so try each kind.
const NETNS: &str = "
    ns=malachi-$$-probe
    ip netns add $ns
    trap 'ip netns del $ns' EXIT
    mkdir -p /etc/netns
    ip netns exec $ns ip link add name switch type bridge
    ip link add name probe$$ type veth peer name test netns $ns
    ip addr add fd6d:ffff::1/64 dev probe$$ nodad";

/// Returns the name and probe of each capability in an ignore reason, or `None` unless the reason is `needs `
/// followed by known capabilities.
pub(crate) fn required(reason: &str) -> Option<Vec<(&'static str, &'static str)>> {
    let names = reason.strip_prefix("needs ")?.split(", ");
    names.map(|name| PROBES.iter().copied().find(|(known, _)| *known == name)).collect()
}
