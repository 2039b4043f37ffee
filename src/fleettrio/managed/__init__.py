"""The managed broker: a private RabbitMQ node that runs under the account of the fleet's owner.

`settings` describes its folder, `supervisor` runs it, and `admin` changes its logins and queues. All calls block.
"""
