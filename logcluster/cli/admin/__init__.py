"""Commands that administer topics, groups, queues, brokers, users, ACLs and quotas."""
