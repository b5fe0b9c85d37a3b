"""Writes entries with the field names of RabbitMQ's definitions file. Pure."""

from __future__ import annotations

from dataclasses import replace

from logcluster.apps.routing.entries import declarable
from logcluster.core.catalog.policies import DEFAULT_QUEUE_TYPE
from logcluster.model.routing.entries import Binding, Definitions, Exchange, NamedQueue, Policy
from logcluster.model.routing.table_json import table_to_plain


def export_document(definitions: Definitions) -> dict[str, object]:
    """Return definitions in RabbitMQ's format, without exclusive queues."""
    kept = declarable(definitions)
    policies = [policy for policy in kept.policies if policy.apply_to != "virtual_host"]
    settings = {
        policy.virtual_host: {"metadata": {"default_queue_type": policy.definition[DEFAULT_QUEUE_TYPE]}}
        for policy in kept.policies
        if policy.apply_to == "virtual_host"
    }
    return {
        "vhosts": [{"name": name, **settings.get(name, {})} for name in kept.virtual_hosts],
        "exchanges": [exchange_fields(exchange) for exchange in kept.exchanges],
        "queues": [queue_fields(_typed(queue) if queue.virtual_host in settings else queue) for queue in kept.queues],
        "bindings": [binding_fields(binding) for binding in kept.bindings],
        "policies": [policy_fields(policy) for policy in policies if not policy.is_operator],
        "parameters": [_parameter_fields(policy) for policy in policies if policy.is_operator],
    }


def _typed(queue: NamedQueue) -> NamedQueue:
    """An import would give a queue without a type the default of its virtual host."""
    return replace(queue, arguments={"x-queue-type": "classic", **queue.arguments})


def exchange_fields(exchange: Exchange) -> dict[str, object]:
    return {
        "vhost": exchange.virtual_host,
        "name": exchange.name,
        "type": exchange.type,
        "durable": exchange.is_durable,
        "auto_delete": exchange.is_auto_delete,
        "internal": exchange.is_internal,
        "arguments": table_to_plain(exchange.arguments),
    }


def queue_fields(queue: NamedQueue) -> dict[str, object]:
    return {
        "vhost": queue.virtual_host,
        "name": queue.name,
        "durable": queue.is_durable,
        "auto_delete": queue.is_auto_delete,
        "arguments": table_to_plain(queue.arguments),
    }


def binding_fields(binding: Binding) -> dict[str, object]:
    return {
        "vhost": binding.virtual_host,
        "source": binding.source,
        "destination_type": binding.destination_type,
        "destination": binding.destination,
        "routing_key": binding.routing_key,
        "arguments": table_to_plain(binding.arguments),
    }


def policy_fields(policy: Policy) -> dict[str, object]:
    return {
        "vhost": policy.virtual_host,
        "name": policy.name,
        "pattern": policy.pattern,
        "apply-to": policy.apply_to,
        "priority": policy.priority,
        "definition": table_to_plain(policy.definition),
    }


def _parameter_fields(policy: Policy) -> dict[str, object]:
    value = policy_fields(policy)
    return {"vhost": value.pop("vhost"), "component": "operator_policy", "name": value.pop("name"), "value": value}
