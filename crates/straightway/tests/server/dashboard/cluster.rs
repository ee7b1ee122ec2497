//! The view of a cluster.
use std::net::Ipv4Addr;

use serde_json::json;
use straightway::config::settings::{
    ClusterSettings, DEFAULT_LOG_ENTRIES, DEFAULT_REPAIR_AFTER, Secret,
};
use straightway_cluster::Start;

use super::browser::Browser;
use crate::support::TestNode;

async fn member(start: Start) -> TestNode {
    TestNode::start_with(|settings| {
        settings.token = Some(Secret::new("s3cret"));
        settings.cluster = Some(ClusterSettings {
            start,
            listen: (Ipv4Addr::LOCALHOST, 0).into(),
            advertise: Vec::new(),
            discover: false,
            copies: 1,
            repair_after: DEFAULT_REPAIR_AFTER,
            compress: None,
            log_entries: DEFAULT_LOG_ENTRIES,
        });
    })
    .await
}

#[tokio::test]
async fn the_members_of_a_cluster_are_shown_and_can_be_acted_on() {
    let Some(browser) = Browser::start().await else { return };
    let node = member(Start::First).await;
    browser.open(&format!("http://{}/", node.admin())).await;
    browser.see("#access", "token").await;
    browser.submit(&[("token", "s3cret")]).await;
    browser.click("header a", "Cluster").await;
    browser.is_at("#/cluster").await;
    browser.see("#cluster-leader", "(1)").await;
    browser.see("#cluster-lease[data-state=ok]", " s").await;
    browser.see("#members [data-id='1']", "leader").await;
    // A leader is neither handed leadership nor let vote.
    let offered = "return [...document.querySelectorAll('#members button')].filter((e) => !e.hidden).map((e) => e.textContent)";
    assert_eq!(browser.run(offered).await, json!(["Remove"]));

    // Without the confirmation nothing is sent. With it, the page shows why the member cannot be removed.
    browser.run("window.confirm = () => false").await;
    browser.click("#members button", "Remove").await;
    assert_eq!(browser.run("return document.getElementById('cluster-said').textContent").await, "");
    browser.run("window.confirm = () => true").await;
    browser.click("#members button", "Remove").await;
    browser.see("#cluster-said", "only voter").await;

    // The numbers of a member stand beside the node's.
    let stats = node.admin_client().await.get("api/stats", "").await.json();
    assert_eq!(
        (&stats["cluster"]["is_leader"], &stats["cluster"]["voters"]),
        (&1.into(), &1.into())
    );
    let metrics = node.admin_client().await.get("metrics", "").await;
    for line in [
        "straightway_cluster_is_leader 1",
        "straightway_cluster_refused_total{reason=\"strangers\"} 0",
    ] {
        assert!(metrics.text().contains(line), "{line}\n{}", metrics.text());
    }

    // A second member joins with the page's ticket. It is offered leadership only while it answers.
    browser.click("#ticket", "").await;
    browser.see("#cluster-said", "Valid until").await;
    let command = browser.run("return document.getElementById('ticket-text').value").await;
    let ticket = command.as_str().unwrap().strip_prefix("straightway serve --join ").unwrap();
    let second = member(Start::Join(Box::new(ticket.parse().unwrap()))).await;
    let buttons = "#members [data-id='2'] button";
    browser.click(buttons, "Let vote").await;
    browser.see(buttons, "Make leader").await;
    browser.looks_right().await;
    second.stop().await;
    browser.see("#members [data-id='2']", "no answer").await;
    assert!(!browser.shows(buttons, "Make leader").await);
    assert!(browser.shows(buttons, "Remove").await);
    browser.see("#verdict li", "Member 2").await;
    assert!(!browser.shows("#state[data-state=ok]", "").await);
    browser.close().await;
    node.stop().await;
}
