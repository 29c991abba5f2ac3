"""The console's tiers, rules, users, keys and policies, in a real browser."""

import json
import re

import pytest
from botocore.exceptions import ClientError
from playwright.sync_api import expect

import cluster


@pytest.fixture(scope="module")
def server(clean_environment, tmp_path_factory):
    flags = ("--drives", "1", "--drive-capacity", "256MiB")
    with cluster.start(tmp_path_factory.mktemp("cluster"), *flags) as server:
        yield server


def shown(server, *command):
    return json.loads(server.admin(*command, "--json"))


def can_list(server, keys):
    try:
        server.client("s3", keys).list_buckets()
    except ClientError as error:
        assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 403
        return False
    return True


def take_secret(console):
    """Returns the keys in the dialog of a new key, and closes it."""
    codes = console.page.get_by_role("dialog", name="New key").locator("code")
    expect(codes).to_have_count(2)
    keys = codes.all_inner_texts()
    console.screenshot("new-key")
    console.submit("Done")
    expect(console.page.locator("dialog")).to_have_count(0)
    assert keys[1] not in console.page.content()
    return keys


def test_a_rule_is_stored_only_after_its_dry_run(console, server, s3, bucket, tmp_path):
    s3.put_object(Bucket=bucket, Key="old/film", Body=bytes(1 << 20))
    console.login()
    page = console.open("#/tiers")
    console.button("Add tier").click()
    console.submit("Check and save", {"Name": "NAS", "URL": str(tmp_path / "absent/nas")})
    expect(page.get_by_role("dialog").get_by_role("alert")).to_be_visible()
    console.screenshot("tier-add")
    console.submit("Check and save", {"URL": str(tmp_path / "nas")})
    expect(console.rows("Tiers")).to_contain_text(re.compile("NAS.*up"))

    console.button("Add rule").click()
    console.submit("Dry run", {"Bucket": bucket, "Prefix": "old/", "Required copies": "local, NAS"})
    dry_run = page.get_by_role("dialog", name="Dry run")
    expect(dry_run).to_contain_text("The dry run is complete")
    expect(dry_run).to_contain_text("1 object, 1 MiB")
    console.screenshot("dry-run")
    console.submit("Cancel")
    expect(page.get_by_role("alert")).to_contain_text("Nothing was changed")
    console.screenshot("rule-add")
    assert shown(server, "tier", "rule", "list")["rules"] == []
    console.submit("Dry run")
    console.submit("Apply")
    expect(console.rows("Rules")).to_contain_text("keep copies in local, NAS")

    console.button("Add pin").click()
    console.submit("Dry run", {"Bucket": bucket, "Prefix": "hot/"})
    console.submit("Apply")
    expect(console.rows("Rules")).to_have_count(2)
    console.button("Set watermarks").click()
    console.submit("Dry run", {"Move to": "NAS"})
    console.submit("Apply")
    expect(page.get_by_role("region", name="Watermarks")).to_contain_text("From 80% down to 70%")
    console.screenshot("tiers")

    cluster.wait_for(
        lambda: len(shown(server, "object", "where", f"{bucket}/old/film")["copies"]) > 1
    )
    console.button(f"Edit {bucket}/old/").click()
    console.submit("Dry run", {"Required copies": "NAS", "Migrate after (days)": "30"})
    console.submit("Apply")
    expect(console.rows("Rules").first).to_contain_text("migrate to NAS 30 d after the write")
    console.button(f"Remove {bucket}/hot/").click()
    console.submit("Remove")
    expect(console.rows("Rules")).to_have_count(1)
    stored = shown(server, "tier", "rule", "list")
    assert stored["pins"] == [] and stored["rules"][0]["after_seconds"] == 30 * 86400

    console.button("Remove tier NAS").click()
    console.submit("Remove")
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("NAS")
    console.open("#/object", bucket=bucket, key="old/film")
    expect(console.rows("Copies")).to_contain_text(["local", "NAS"])


def test_an_s3_tier_is_added_with_keys_edited_and_removed(console, server, tmp_path):
    with cluster.start(tmp_path, "--drives", "1", "--drive-capacity", "256MiB") as remote:
        remote.client("s3").create_bucket(Bucket="archive")
        console.login()
        page = console.open("#/tiers")
        console.button("Add tier").click()
        place = {"Name": "COLD", "URL": "s3://archive", "Endpoint": remote.url()}
        keys = {"Access key": remote.user, "Secret key": remote.password}
        console.submit("Check and save", place | keys)
        console.button("Edit tier COLD").click()
        console.submit("Check and save", {"Region": "us-east-1"})
        expect(page.get_by_role("dialog")).to_have_count(0)
        tier = shown(server, "tier", "show", "COLD")
        assert (tier["state"], tier["credentials"], tier["region"]) == ("up", "stored", "us-east-1")
        console.button("Remove tier COLD").click()
        console.submit("Remove")
        expect(console.rows("Tiers").filter(has_text="COLD")).to_have_count(0)


@pytest.mark.quick
def test_a_user_gets_keys_and_policies_and_is_disabled(console, server):
    console.login()
    console.open("#/users")
    console.button("Add user").click()
    console.submit("Add", {"Name": "alice", "Policy": "readonly"})
    first = take_secret(console)
    cluster.wait_for(lambda: can_list(server, first))
    console.button("Add key for alice").click()
    console.submit("Add key")
    second = take_secret(console)
    console.button(f"Disable key {first[0]}").click()
    console.submit("Disable")
    cluster.wait_for(lambda: can_list(server, second) and not can_list(server, first))

    console.button("Policies of user alice").click()
    console.submit("Save", {"readonly": False, "readwrite": True})
    alice = console.rows("Users").filter(has_text="alice")
    expect(alice).to_contain_text("readwrite")
    expect(alice).not_to_contain_text("readonly")
    console.button("Add group").click()
    console.submit("Add", {"Name": "analysts"})
    console.button("Members of group analysts").click()
    console.submit("Save", {"alice": True})
    expect(alice).to_contain_text("analysts")
    console.screenshot("users")

    console.button("Disable user alice").click()
    console.submit("Disable")
    cluster.wait_for(lambda: not can_list(server, second))
    console.button("Enable user alice").click()
    cluster.wait_for(lambda: can_list(server, second))
    console.button("Remove user alice").click()
    console.submit("Remove")
    expect(alice).to_have_count(0)


def test_a_policy_is_validated_edited_and_checked(console, server):
    def document(action):
        statement = {"Effect": "Allow", "Action": action, "Resource": "*"}
        return json.dumps({"Version": "2012-10-17", "Statement": [statement]}, indent=2)

    console.login()
    page = console.open("#/policies")
    console.button("Add policy").click()
    console.submit("Save", {"Name": "writers", "Document": document("s3:Nonsense")})
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("s3:Nonsense")
    console.screenshot("policy-edit")
    console.submit("Save", {"Document": document("s3:PutObject")})
    expect(console.button("writers")).to_be_visible()
    server.add_user("bob", "writers")

    check = page.get_by_role("region", name="Check access")
    check.get_by_label("User").fill("bob")
    check.get_by_label("Resource").fill("photos/cat")
    console.button("Check").click()
    expect(check).to_contain_text("Denied")
    console.button("Edit policy writers").click()
    console.submit("Save", {"Document": document("s3:GetObject")})
    expect(page.get_by_role("dialog")).to_have_count(0)
    console.button("Check").click()
    expect(check).to_contain_text("Allowed")
    console.screenshot("policies")
    console.button("writers").click()
    expect(page.get_by_role("dialog")).to_contain_text('"Action": "s3:GetObject"')


def test_a_monitor_sees_the_settings_but_cannot_change_them(console, server, bucket):
    console.login(*server.add_user("watcher", "monitor"))
    controls = {
        "#/users": ["Add user", "Add group", "Disable user watcher", "Add key for watcher"],
        "#/policies": ["Add policy"],
        "#/tiers": ["Add tier", "Add rule", "Add pin", "Set watermarks"],
        "#/buckets": ["Create bucket", f"Delete {bucket}"],
    }
    for route, names in controls.items():
        console.open(route)
        for name in names:
            expect(console.button(name)).to_be_disabled()
    console.link(bucket).click()
    expect(console.page.get_by_role("alert")).to_contain_text("Access denied")
