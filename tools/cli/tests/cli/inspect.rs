//! Tests `inspect` against a single member. The multi-member test is in `cluster`.

use crate::support::{Server, text};

#[test]
fn a_healthy_member_needs_no_attention() {
    let server = Server::start();
    for hundred in 0..3 {
        let puts: String = (0..100).map(|number| format!("put jobs/{hundred}{number:02} x\n")).collect();
        text(&server.run_with(["txn"], &format!("\n{puts}\n\n")));
    }
    server.text(["put", "config/large", &"x".repeat(5_000)]);
    let shown = server.text(["inspect"]);
    assert!(shown.contains("Nothing needs attention."), "{shown}");
    assert!(shown.contains("All 301 keys"), "{shown}");

    let document = server.json(["inspect"]);
    let member = &document["members"][0];
    let keys = &document["keys"];
    assert_eq!((&member["role"], &member["keys"]), (&"leader".into(), &301.into()), "{document}");
    assert!(member["hash"]["hash"].is_u64(), "{document}");
    assert_eq!((&keys["total"], &keys["read"]), (&301.into(), &301.into()), "{document}");
    assert_eq!(keys["largestPrefixes"][0]["prefix"], "config/");
    let busiest = &keys["busiestPrefixes"][0];
    assert_eq!((&busiest["prefix"], &busiest["puts"]), (&"jobs/".into(), &300.into()));
    assert_eq!(keys["largestValues"][0]["bytes"], 5_000);

    let client = &document["busiestClients"][0];
    assert_eq!(client["address"], "127.0.0.1", "{document}");
    assert!(client["calls"].as_u64() > Some(4) && client["receivedBytes"].as_u64() > Some(5_000), "{client}");
    assert!(shown.contains("Busiest clients"), "{shown}");

    let bounded = server.json(["inspect", "--prefix", "jobs/", "--max-keys", "260", "--no-hash"]);
    let keys = &bounded["keys"];
    assert_eq!((&keys["total"], &keys["read"]), (&300.into(), &260.into()), "{bounded}");
    assert!(server.text(["inspect", "--max-keys", "5"]).contains("The first 5 of 301 keys"));
}
