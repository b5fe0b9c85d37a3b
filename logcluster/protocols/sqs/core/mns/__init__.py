"""The queue API of Alibaba Cloud MNS (version 2015-06-06): its requests, responses and errors."""
