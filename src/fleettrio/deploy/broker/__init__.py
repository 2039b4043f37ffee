"""The managed broker: a private RabbitMQ node that runs under the account of the fleet's owner.

`settings` describes its folder, `supervisor` runs it, `admin` changes its logins and queues, and `logins` decides
which logins it has. `data_folder` guards its database, and `logins_file` keeps what a new one needs. All calls block.
"""
