//! What a copy of a data directory, or the disk of a removed member, can still sign.

use super::*;

#[tokio::test]
async fn a_clone_signs_nothing_for_a_user_whose_password_has_changed() {
    let scratch = tempfile::tempdir().unwrap();
    let key = scratch.path().join("jwt.key");
    std::fs::write(&key, "secret").unwrap();
    let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display());
    for (kind, flag) in [("simple", "--auth-token=simple"), ("jwt", &jwt)] {
        let [mut original] = cluster(scratch.path(), kind);
        let [mut clone] = cluster(scratch.path(), &format!("{kind}-clone"));
        original.start(KELSON, &[flag]).await;
        all_reach(std::slice::from_ref(&original), NEWEST_LEVEL).await;
        original.client().enable_auth(FIRST).await;
        original.stop().await;
        copy(&original.data_dir, &clone.data_dir);
        original.start(KELSON, &[flag]).await;
        // It is not forced, so it keeps the key.
        clone.start(KELSON, &[flag]).await;
        original.change_password(FIRST, "of the original").await;
        clone.change_password(FIRST, "of the clone").await;
        let token = clone.log_in("of the clone").await.unwrap();
        clone.put(&token).await.unwrap();
        assert_invalid(original.put(&token).await);
    }
}

#[tokio::test]
async fn a_forced_clone_of_a_single_member_has_a_key_of_its_own() {
    let scratch = tempfile::tempdir().unwrap();
    let (mut original, [mut clone]) = (cluster::<1>(scratch.path(), "m"), cluster(scratch.path(), "clone"));
    start_all(&mut original, KELSON, NEWEST_LEVEL).await;
    let [mut original] = original;
    original.client().enable_auth(FIRST).await;
    let token = original.log_in(FIRST).await.unwrap();
    original.stop().await;
    copy(&original.data_dir, &clone.data_dir);
    clone.start(KELSON, &["--force-new-cluster"]).await;
    clone.kill();
    clone.start(KELSON, &[]).await;
    original.start(KELSON, &[]).await;

    assert_invalid(clone.put(&token).await);
    assert_invalid(original.put(&clone.log_in(FIRST).await.unwrap()).await);
    original.put(&token).await.unwrap();
}

#[tokio::test]
async fn a_removal_ends_the_key_one_ttl_later_also_for_a_token_that_is_in_use() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    for member in &mut members {
        member.flags.push("--auth-token-ttl=6".to_owned());
    }
    start_all(&mut members, KELSON, NEWEST_LEVEL).await;
    members[0].client().enable_auth(FIRST).await;
    let token = members[2].log_in(FIRST).await.unwrap();
    let removed = members[2].status(&token).await.header.unwrap().member_id;
    members[0].must(&token, "Cluster/MemberRemove", removed).await;
    members[0].log_in(FIRST).await.unwrap();
    // This member has never seen the token.
    members[1].put(&token).await.unwrap();
    let ended =
        kelson_launcher::eventually("the end of the key", async || members[1].put(&token).await.err()).await;
    assert_invalid(Err::<(), _>(ended));
}

#[tokio::test]
async fn a_removal_ends_the_key_for_good_also_if_all_members_crash_right_after_it() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    start_all(&mut members, KELSON, NEWEST_LEVEL).await;
    members[0].client().enable_auth(FIRST).await;
    let token = members[2].log_in(FIRST).await.unwrap();
    let removed = members[2].status(&token).await.header.unwrap().member_id;
    for member in &members {
        member.put(&token).await.unwrap();
    }
    members[0].must(&token, "Cluster/MemberRemove", removed).await;
    let members = &mut members[..2];
    for member in &mut *members {
        member.kill();
    }

    start_all(members, KELSON, NEWEST_LEVEL).await;
    let new = members[0].log_in(FIRST).await.unwrap();
    for member in &*members {
        member.put(&new).await.unwrap();
        assert_invalid(member.put(&token).await);
    }
    assert_same_state(members, FIRST).await;
}

#[tokio::test]
async fn a_member_that_heals_itself_ends_the_key() {
    let scratch = tempfile::tempdir().unwrap();
    let mut members = cluster::<3>(scratch.path(), "m");
    for member in &mut members {
        member.flags.extend(["--auth-token-ttl=6", "--self-heal"].map(str::to_owned));
    }
    start_all(&mut members, KELSON, NEWEST_LEVEL).await;
    members[0].client().enable_auth(FIRST).await;
    let token = members[2].log_in(FIRST).await.unwrap();
    members[2].stop().await;
    members[2].wipe();
    members[2].start(KELSON, &[]).await;
    let new = members[2].log_in(FIRST).await.unwrap();
    for member in &members {
        member.put(&new).await.unwrap();
    }
    // Each member accepts the old key for one more TTL. Both tokens stay in use meanwhile, so neither expires
    // for being idle.
    let refusals = kelson_launcher::eventually("the end of the key on every member", async || {
        let mut refusals = Vec::new();
        for member in &members {
            member.put(&new).await.unwrap();
            refusals.extend(member.put(&token).await.err());
        }
        (refusals.len() == members.len()).then_some(refusals)
    })
    .await;
    for refusal in refusals {
        assert_invalid(Err::<(), _>(refusal));
    }
}

#[tokio::test]
async fn a_new_member_accepts_a_replaced_key_only_while_its_peers_do() {
    for (ttl, has_ended) in [(300, false), (5, true)] {
        let scratch = tempfile::tempdir().unwrap();
        let mut members = cluster::<3>(scratch.path(), "m");
        for member in &mut members[..2] {
            member.flags.push(format!("--auth-token-ttl={ttl}"));
        }
        start_all(&mut members, KELSON, NEWEST_LEVEL).await;
        members[0].client().enable_auth(FIRST).await;
        // This token lasts for 5 minutes.
        let token = members[2].log_in(FIRST).await.unwrap();
        let removed = members[2].status(&token).await.header.unwrap().member_id;
        members[0].must(&token, "Cluster/MemberRemove", removed).await;
        members[2].kill();
        members[2].wipe();
        eventually("the verdict", async || members[0].put(&token).await.is_err() == has_ended).await;

        let new = members[0].log_in(FIRST).await.unwrap();
        members[0].must(&new, "Cluster/MemberAdd", members[2].peer_url.clone()).await;
        members[2].start(KELSON, &["--initial-cluster-state=existing"]).await;
        members[2].log_in(FIRST).await.unwrap();
        match has_ended {
            true => assert_invalid(members[2].put(&token).await),
            false => eventually("the old token", async || members[2].put(&token).await.is_ok()).await,
        }
    }
}
