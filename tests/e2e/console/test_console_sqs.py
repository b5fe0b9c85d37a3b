"""SQS queues on the queue pages, in a browser."""

from __future__ import annotations

import json

import boto3
import pytest
from playwright.async_api import expect
from support.console import check_page

from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]


@pytest.fixture(scope="module")
def cluster():
    with Cluster.sync(brokers=1) as running:
        yield running


async def test_the_dead_letters_of_an_sqs_queue_are_sent_back(cluster, page, monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
    sqs = boto3.client("sqs", endpoint_url=cluster.sqs_urls[0], region_name="us-east-1", **keys)
    dead = sqs.create_queue(QueueName="dead")["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=dead, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    policy = json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": 1})
    jobs = sqs.create_queue(QueueName="jobs", Attributes={"RedrivePolicy": policy})["QueueUrl"]
    for body, hidden_s in (("poison", 0), ("slow", 900)):
        sqs.send_message(QueueUrl=jobs, MessageBody=body)
        sqs.receive_message(QueueUrl=jobs, VisibilityTimeout=hidden_s, WaitTimeSeconds=20)
    sqs.send_message(QueueUrl=jobs, MessageBody="later", DelaySeconds=900)
    sqs.close()

    main = page.get_by_role("main")
    await page.goto("/queues/sqs.jobs")
    await expect(main).to_contain_text("Its receivers keep no session")
    await expect(main).not_to_contain_text("No consumers")
    await check_page(page)
    for action in ("purge", "delete"):
        await page.goto(f"/queues/sqs.jobs/{action}")
        await check_page(page)
    await page.goto("/queues")
    await expect(main.get_by_role("row").filter(has_text="jobs")).to_contain_text("in dead")
    await check_page(page)
    await page.goto("/dead-letters")
    await expect(main).to_contain_text("SQS dead-letter queue")
    await check_page(page)
    await main.get_by_role("link", name="Review").click()
    await expect(main).to_contain_text("poison")
    await check_page(page)
    await main.get_by_role("link", name="Send all back").click()
    await check_page(page)
    await main.get_by_role("button", name="Send back").click()
    await expect(main).to_contain_text("1 dead letter sent back")
