"""The console's storage classes, bucket settings, quotas and QoS, in a real browser."""

import json
import os
import re
from pathlib import Path

import browser
import pytest
from botocore.exceptions import ClientError
from playwright.sync_api import expect

import cluster

MARKUP = "<img src=x onerror=alert(1)>"
MIB = 1 << 20
RELEASED = Path(__file__).resolve().parents[1] / "released/version-1.tar.gz"
SHARE = "Guaranteed share (%)"


@pytest.fixture(scope="module")
def server(clean_environment, tmp_path_factory):
    folder = tmp_path_factory.mktemp("console-storage")
    with cluster.start(folder, "--drives", "2", "--drive-capacity", "256MiB") as server:
        server.admin("class", "add", "WIDE", "--profile", "8+2")
        yield server
    cluster.remove(folder)


def shown(server, *command):
    return json.loads(server.admin(*command, "--json"))


def class_names(server):
    return [one["name"] for one in shown(server, "class", "list")["classes"] if not one["removed"]]


def refusal(page):
    return page.get_by_role("dialog").last.get_by_role("alert")


def region(page, name):
    return page.get_by_role("region", name=name, exact=True)


def test_a_class_is_refused_previewed_added_edited_and_removed(console, server):
    console.login()
    page = console.open("#/classes")
    expect(console.button("Remove class STANDARD")).to_be_disabled()
    console.button("Add class").click()
    console.submit("Preview", {"Name": MARKUP})
    expect(refusal(page)).to_contain_text("letter")
    intent = {"Enclosures to survive": "2", "Maximum overhead": "1.4"}
    console.submit("Preview", {"Name": "SAFE"} | intent)
    expect(refusal(page)).to_contain_text(re.compile(r"needs \d+ more enclosure"))
    console.screenshot("class-refused")

    console.submit("Preview", {"Enclosures to survive": "1"})
    preview = page.get_by_role("dialog", name="Add the class SAFE?")
    expect(preview).to_contain_text("Survive the loss of 1 enclosure, overhead at most 1.4×")
    console.screenshot("class-preview")
    assert "SAFE" not in class_names(server)
    text = preview.inner_text()
    console.submit("Add")
    row = console.rows("Classes").filter(has_text="SAFE")
    expect(row).to_contain_text("Meets intent")
    assert shown(server, "class", "show", "SAFE")["profile"] in text

    console.button("Edit class SAFE").click()
    console.submit("Save", {"Maximum overhead": "", "Compression": "zstd"})
    expect(row).to_contain_text("zstd")
    intent = shown(server, "class", "show", "SAFE")["intent"]
    assert intent == {"survive_enclosures": 1, "nines": None, "max_overhead": None}
    console.button("Remove class SAFE").click()
    console.submit("Remove")
    expect(console.button("Remove class SAFE")).to_have_count(0)
    assert "SAFE" not in class_names(server)


def test_labelled_drives_form_a_pool_for_a_class(console, server):
    console.login()
    for enclosure in (1, 2):
        page = console.open("#/chains", select=enclosure)
        details = page.get_by_role("complementary", name="Details")
        expect(details).to_contain_text(f"Enclosure {enclosure}")
        console.button("Set label").click()
        console.submit("Save", {"Label": MARKUP})
        expect(refusal(page)).to_contain_text("A label has")
        console.submit("Save", {"Label": "QLC"})
        expect(details).to_contain_text("QLC (2)")

    console.open("#/classes")
    expect(console.rows("Pools")).to_contain_text("QLC42")
    console.button("Add class").click()
    console.submit("Preview", {"Name": "SLOW", "Profile": "2+2", "Pool": "QLC"})
    console.submit("Add")
    expect(console.rows("Classes").filter(has_text="SLOW")).to_contain_text("2+22×QLC")
    console.screenshot("classes")

    console.link("QLC").click()
    expect(page.locator(".plate strong")).to_have_count(2)
    page.locator('.bay[title^="Enclosure 1,"][title*=": healthy, label QLC"]').first.click()
    console.button("Set label").click()
    console.submit("Save", {"Label": ""})
    expect(refusal(page)).to_contain_text("SLOW")
    assert [one["label"] for one in shown(server, "drive", "list")].count("QLC") == 4


def test_problems_and_suggestions_are_shown_as_text(console, server):
    catalog = shown(server, "class", "list")
    catalog["classes"][0] |= {"writable": False, "problems": [f"cannot take writes: {MARKUP}"]}
    catalog["classes"][-1] |= {"meets_intent": False, "problems": ["no longer meets its intent"]}
    commands = ["enfilade class add WIDER --profile 8+3", f"enfilade bucket set {MARKUP}"]
    suggestion = {"class": "STANDARD", "profile": "8+3", "saved_bytes": 3 << 40}
    suggestion |= {"usable_bytes_before": 20 << 40, "usable_bytes_after": 24 << 40}
    catalog["suggestions"] = [suggestion | {"commands": commands}]
    console.mock("**/admin/v1/classes", catalog)
    console.login()
    page = console.open("#/classes")
    expect(page.get_by_role("alert")).to_have_text(f"Class STANDARD cannot take writes: {MARKUP}")
    expect(console.rows("Classes")).to_contain_text(["Not writable", "Below intent"])
    advice = region(page, "A wider class would save space in STANDARD")
    expect(advice).to_contain_text("from 20 TiB to 24 TiB, and free about 3 TiB")
    expect(advice).to_contain_text(commands[1])
    console.screenshot("classes-problems")


def test_the_default_class_is_marked_and_cannot_be_removed(console, server):
    console.login()
    page = console.open("#/classes")
    marked = console.rows("Classes").filter(has_text="Default")
    expect(marked).to_contain_text("STANDARD Default")

    catalog = shown(server, "class", "list")
    for one in catalog["classes"]:
        one["default"] = one["name"] == "WIDE"
    console.mock("**/admin/v1/classes", catalog)
    page.reload()
    expect(marked).to_contain_text("WIDE Default; clients see STANDARD")
    expect(console.button("Remove class WIDE")).to_be_disabled()


def test_a_bucket_is_compressed_measured_and_converted(console, server, s3, bucket):
    content = os.urandom(8 * MIB)
    etag = s3.put_object(Bucket=bucket, Key="film", Body=content)["ETag"]
    console.login()
    page = console.open("#/objects", bucket=bucket)
    console.link(f"Settings of {bucket}").click()
    storage = region(page, "Storage")
    console.button("Change compression").click()
    console.submit("Save", {"Compression": "zstd"})
    expect(storage).to_contain_text("Compressionzstd")
    console.button("Measure").click()
    expect(console.rows("Space").locator("td")).to_have_text(
        ["STANDARD", "1", "8 MiB", "8 MiB", "12 MiB"]
    )

    console.button("Change class").click()
    console.submit("Dry run", {"Class": "WIDE"})
    dry_run = page.get_by_role("dialog", name="Dry run")
    expect(dry_run).to_contain_text("The dry run is complete")
    expect(dry_run).to_contain_text("12 MiB now, 10 MiB afterwardsSpace gained2 MiB")
    expect(dry_run).to_contain_text(
        "Less protection. Class WIDE survives the loss of 2 drives or 1 enclosure, but class"
    )
    console.screenshot("conversion-dry-run")
    page.keyboard.press("Escape")
    expect(refusal(page)).to_contain_text("Nothing was changed")
    assert shown(server, "bucket", "show", bucket)["class"] == "STANDARD"
    console.submit("Dry run")
    expect(dry_run).to_contain_text("The dry run is complete")
    console.submit("Convert")
    expect(storage).to_contain_text("ClassWIDE")
    console.screenshot("conversion")
    expect(storage).to_contain_text("Done")
    expect(storage).to_contain_text("1 object, 8 MiB")
    response = s3.get_object(Bucket=bucket, Key="film")
    assert (response["ETag"], response["Body"].read()) == (etag, content)

    s3.put_object(Bucket=bucket, Key="zeros", Body=bytes(8 * MIB))
    console.button("Measure").click()
    expect(console.rows("Space").locator("td")).to_have_text(
        ["WIDE", "2", "16 MiB", "8 MiB", re.compile(r"10(\.\d)? MiB")]
    )
    console.screenshot("bucket")
    console.open("#/object", bucket=bucket, key="film")
    expect(region(page, "Properties")).to_contain_text("Storage classWIDE")
    console.open("#/classes")
    console.button("Remove class WIDE").click()
    console.submit("Remove")
    expect(refusal(page)).to_contain_text(bucket)


def test_paged_figures_add_up_and_a_refused_conversion_cannot_start(console, server, bucket):
    sizes = {"versions": 2, "logical_bytes": 4 * MIB, "stored_bytes": 2 * MIB, "raw_bytes": 3 * MIB}

    def survey(request):
        after = None if request.url.endswith("?after=0a") else "0a"
        return {"classes": [{"class": MARKUP} | sizes], "tiers": [], "next": after}

    def estimate(request):
        first = shown(server, "bucket", "set", bucket, "--class", "WIDE", "--dry-run")
        if request.post_data_json["previous"] is None:
            return first | {"next": "0a"}
        return first | {"objects": 7, "refusal": f"no room for {MARKUP}"}

    console.mock(re.compile("/survey"), survey)
    console.mock("**/estimate", estimate)
    console.login()
    page = console.open("#/bucket", bucket=bucket)
    console.button("Measure").click()
    expect(console.rows("Space").locator("td")).to_have_text(
        [MARKUP, "4", "8 MiB", "4 MiB", "6 MiB"]
    )
    console.button("Change class").click()
    console.submit("Dry run", {"Class": "WIDE"})
    expect(refusal(page)).to_have_text(f"No room for {MARKUP}")
    console.submit("Convert")
    expect(refusal(page).last).to_contain_text("lacks the space")
    assert shown(server, "bucket", "show", bucket)["class"] == "STANDARD"


def test_a_tiering_rule_moves_objects_to_a_class(console, server, s3, bucket):
    s3.put_object(Bucket=bucket, Key="old", Body=os.urandom(MIB))
    console.login()
    page = console.open("#/tiers")
    console.button("Add rule").click()
    console.submit("Dry run", {"Bucket": bucket, "Migrate after (days)": "0", "Move to": "WIDE"})
    expect(page.get_by_role("dialog", name="Dry run")).to_contain_text("1 object, 1 MiB")
    console.submit("Apply")
    expect(console.rows("Rules")).to_contain_text("migrate to WIDE")
    cluster.wait_for(lambda: s3.head_object(Bucket=bucket, Key="old").get("StorageClass") == "WIDE")
    console.button(f"Edit {bucket}/").click()
    expect(page.get_by_label("Move to")).to_have_value("WIDE")


def test_a_transition_is_added_and_removed_without_changing_other_rules(console, s3, bucket):
    def stored():
        response = s3.get_bucket_lifecycle_configuration(Bucket=bucket)
        return response["Rules"], response["TransitionDefaultMinimumObjectSize"]

    conditions = {"Prefix": "</Rule>&\r\n", "Tags": [{"Key": "kind", "Value": "log"}]}
    rule = {"ID": "logs", "Status": "Disabled", "Filter": {"And": conditions}}
    s3.put_bucket_lifecycle_configuration(
        Bucket=bucket,
        LifecycleConfiguration={"Rules": [rule | {"Expiration": {"Days": 9}}]},
        TransitionDefaultMinimumObjectSize="varies_by_storage_class",
    )
    before = stored()
    console.login()
    page = console.open("#/bucket", bucket=bucket)
    rows = console.rows("Lifecycle rules")
    expect(rows).to_contain_text(re.compile("Disabled.*By tag or sizeExpire after 9 days"))
    console.button("Add transition").click()
    console.submit("Add", {"Name": "logs", "Prefix": MARKUP, "Move to": "WIDE"})
    expect(refusal(page)).to_contain_text("ID")
    console.submit("Add", {"Name": MARKUP})
    expect(rows.last).to_contain_text(f"{MARKUP}{MARKUP}Move to WIDE after 30 days")
    rows.last.scroll_into_view_if_needed()
    console.screenshot("lifecycle")
    added = stored()[0][1]
    assert added["Filter"] == {"Prefix": MARKUP}
    assert added["Transitions"] == [{"Days": 30, "StorageClass": "WIDE"}]

    console.button(f"Remove rule {MARKUP}").click()
    console.submit("Remove")
    expect(rows).to_have_count(1)
    assert stored() == before
    console.button("Remove rule logs").click()
    console.submit("Remove")
    expect(page.get_by_text("No lifecycle rules")).to_be_visible()
    with pytest.raises(ClientError, match="NoSuchLifecycleConfiguration"):
        stored()


def test_quotas_show_their_usage_and_impossible_ones_are_refused(console, server, s3, bucket):
    s3.put_object(Bucket=bucket, Key="key", Body=os.urandom(MIB))
    console.login()
    page = console.open("#/limits")
    console.button("Set quota").click()
    for fields, cause in [
        ({"Name": MARKUP, "Size": "1 GiB"}, MARKUP),
        ({"Name": bucket, "Size": "plenty"}, '"plenty" is not a size'),
        ({"Size": "1 KiB"}, "below the current usage"),
    ]:
        console.submit("Save", fields)
        expect(refusal(page)).to_contain_text(cause)
    assert shown(server, "quota", "list") == []
    console.submit("Save", {"Size": "1100001"})
    row = console.rows("Quotas").filter(has_text=bucket)
    expect(row.get_by_role("progressbar")).to_have_attribute("aria-valuenow", "95")

    console.button(f"Edit the quota of bucket {bucket}").click()
    console.submit("Save", {"Objects": "10"})
    expect(row).to_contain_text("1 of 10")
    quota = shown(server, "quota", "show", "--bucket", bucket)
    assert (quota["bytes"], quota["objects"]) == (1100001, 10)
    server.admin("user", "add", "ann@example.com")
    console.button("Set quota").click()
    console.submit("Save", {"Applies to": "user", "Name": "ann@example.com", "Size": "2 TB"})
    expect(console.rows("Quotas")).to_have_count(2)
    console.screenshot("quotas")
    console.button("Edit the quota of user ann@example.com").click()
    expect(page.get_by_label("Size", exact=True)).to_have_value("2 TB")
    console.submit("Cancel")

    console.link(bucket).click()
    expect(console.rows("Quotas")).to_have_count(1)
    console.button(f"Remove the quota of bucket {bucket}").click()
    console.submit("Remove")
    expect(page.get_by_text("No quotas")).to_be_visible()
    assert [one["user"] for one in shown(server, "quota", "list")] == ["ann@example.com"]


def test_limits_and_shares_are_set_by_keyboard_and_cannot_exceed_the_whole(console, server, bucket):
    console.login()
    page = console.open("#/limits")
    rows = console.rows("Limits and shares")
    expect(rows).to_contain_text([re.compile("Jobs.*default"), re.compile("Repair.*default")])
    console.button("Set limits").press("Enter")
    expect(page.get_by_label("Applies to")).to_be_focused()
    for text in [bucket, "100 MiB/s", "500", "70"]:
        page.keyboard.press("Tab")
        page.keyboard.insert_text(text)
    page.keyboard.press("Enter")
    expect(rows.first).to_contain_text("100 MiB/s500/s70%")
    expect(console.button("Set limits")).to_be_focused()

    console.button("Edit the limits of repair").click()
    console.submit("Save", {SHARE: "40"})
    expect(refusal(page)).to_contain_text("110 %")
    console.screenshot("qos-refused")
    console.submit("Save", {SHARE: "30"})
    expect(region(page, "Limits and shares")).to_contain_text("Shares that are set: 100%")
    console.button(f"Edit the limits of bucket {bucket}").click()
    console.submit("Save", {"Requests per second": ""})
    expect(rows.first).to_contain_text("100 MiB/s–70%")
    policy = shown(server, "qos", "show", "--bucket", bucket)
    assert (policy["bandwidth"], policy["requests"], policy["share"]) == (100 * MIB, None, 70)
    console.screenshot("limits")

    console.button("Reset the limits of repair").click()
    console.submit("Reset")
    console.button(f"Remove the limits of bucket {bucket}").click()
    console.submit("Remove")
    expect(rows).to_have_count(2)
    assert shown(server, "qos", "list")["shares"] == 0


def test_a_monitor_sees_the_settings_but_cannot_change_them(console, server, bucket):
    console.login(*server.add_user("watcher", "monitor"))
    controls = {
        "#/classes": ["Add class", "Edit class WIDE", "Remove class WIDE"],
        "#/chains?select=1": ["Set label"],
        "#/limits": ["Set quota", "Set limits", "Edit the limits of jobs"],
        f"#/bucket?bucket={bucket}": ["Change class", "Change compression", "Add transition"],
    }
    for route, names in controls.items():
        page = console.open(route)
        for name in names:
            expect(console.button(name)).to_be_disabled()
    console.button("Measure").click()
    expect(region(page, "Space")).to_contain_text("No objects")
    expect(page.get_by_role("alert")).to_have_count(0)


def test_a_user_without_admin_rights_manages_only_transitions(console, server, bucket):
    page = console.login(*server.add_user("tenant", "readwrite"))
    for name in ["Storage classes", "Quotas and QoS"]:
        expect(console.link(name)).to_be_disabled()
    console.open("#/bucket", bucket=bucket)
    expect(page.get_by_text("Only operators can see")).to_be_visible()
    console.button("Add transition").click()
    console.submit("Add", {"Name": "cold", "Move to": MARKUP})
    expect(refusal(page)).to_contain_text("no storage class or tier")
    console.submit("Add", {"Move to": "WIDE"})
    expect(console.rows("Lifecycle rules")).to_contain_text("Move to WIDE after 30 days")
    expect(page.get_by_role("alert")).to_have_count(0)


def test_the_pages_load_at_level_1_and_changes_name_the_next_step(chromium, tmp_path):
    cluster.run("tar", "-xzf", RELEASED, "-C", tmp_path)
    with cluster.start(tmp_path) as server, browser.visit(chromium, server) as console:
        assert shown(server, "upgrade", "status")["level"] == 1
        console.login()
        for route, loaded, opener, submit, fields in [
            ("#/classes", "STANDARD", "Add class", "Preview", {"Name": "WIDE"}),
            ("#/limits", "(default)", "Set limits", "Save", {"Name": "plain", SHARE: "5"}),
            ("#/bucket?bucket=plain", "No quotas", "Set quota", "Save", {"Objects": "100"}),
            ("#/bucket?bucket=plain", "STANDARD", "Change compression", "Save", {}),
        ]:
            page = console.open(route)
            expect(page.get_by_role("main")).to_contain_text(loaded)
            expect(page.get_by_role("alert")).to_have_count(0)
            console.button(opener).click()
            console.submit(submit, fields)
            expect(refusal(page)).to_contain_text("enfilade upgrade finish")
            console.submit("Cancel")
    cluster.remove(tmp_path)
