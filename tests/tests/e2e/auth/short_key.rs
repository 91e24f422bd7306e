//! A member names the size of an RSA key that is too short for JWTs.

use ::tests::cluster::ClusterConfig;
use ::tests::{Cluster, ServerBinary};
use anyhow::ensure;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

#[test]
fn size_of_a_short_rsa_key_is_logged() -> anyhow::Result<()> {
    // The first two integers of each kind of key, in DER.
    let modulus = [&[2, 0x81, 129, 0][..], &[0xff; 128]].concat();
    for (option, label, fields) in [
        ("priv-key", "PRIVATE", [&[2, 1, 0], &modulus[..]].concat()),
        ("pub-key", "PUBLIC", [&modulus[..], &[2, 1, 3]].concat()),
    ] {
        let flag = format!("--auth-token=jwt,sign-method=RS256,{option}=key.pem");
        let mut cluster =
            Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(&[&flag]))?;
        let member = cluster.member_mut(0);
        let key = STANDARD.encode([vec![0x30, 0x81, 135], fields].concat());
        let pem = format!("-----BEGIN RSA {label} KEY-----\n{key}\n-----END RSA {label} KEY-----\n");
        std::fs::write(member.dir().join("key.pem"), pem)?;
        member.spawn()?;
        member.wait_log_line(&["\"bits\":1024", "2048 to 8192 bits"])?;
        if option == "priv-key" {
            ensure!(!member.wait_exit()?.success() && member.log().contains("bits if it is RSA"));
        }
        cluster.mark_passed()?;
    }
    Ok(())
}
