"""Reply to each message and question with its text in upper case."""

import fleettrio

with fleettrio.connect() as client:
    for message in client.inbox():
        try:
            if message.wants_reply:
                message.reply(message.text.upper())
            message.ack()
        except fleettrio.MessageError as error:  # for example, the asker has stopped waiting
            print(f"cannot reply to {message.sender}: {error}")
