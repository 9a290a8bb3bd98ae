//! Each test gets a cluster of its own, which stops when the test ends.

use etcd_client::Client;
use kelson_server::embed::Cluster;

type Result = std::result::Result<(), Box<dyn std::error::Error>>;

#[tokio::test]
async fn a_put_can_be_read_back() -> Result {
    let cluster = Cluster::start(1)?;
    let mut client = Client::connect(cluster.endpoints(), None).await?;

    client.put("greeting", "hello", None).await?;

    let response = client.get("greeting", None).await?;
    assert_eq!(response.kvs()[0].value_str()?, "hello");
    Ok(())
}

#[tokio::test]
async fn a_restarted_member_catches_up() -> Result {
    let mut cluster = Cluster::start(3)?;
    let endpoints = cluster.endpoints();

    cluster.stop_member(2)?;
    let mut client = Client::connect(&endpoints[..2], None).await?;
    client.put("greeting", "hello", None).await?;
    cluster.restart()?;

    let mut client = Client::connect(&endpoints[2..], None).await?;
    let response = client.get("greeting", None).await?;
    assert_eq!(response.kvs()[0].value_str()?, "hello");
    Ok(())
}
