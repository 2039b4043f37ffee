"""Find the features that met in a run. Selecting two features does not show that either had to cope with the other."""

import itertools


def find_meetings(history, features):
    """Return the sets of names of the features that acted on one message.

    Two ways to send also meet if a message of each was on its way to the same agent at the same time.
    """
    checked = [message for key, message in history.messages.items() if key not in history.exempt]
    touched = [(message, [one for one in features if one.touches(message)]) for message in checked]
    meetings = {frozenset(one.name for one in found) for _, found in touched}
    routed = [(message, one.name) for message, found in touched for one in found if one.is_route]
    for (first, name), (second, other) in itertools.combinations(routed, 2):
        if first.to == second.to and max(first.sent_at, second.sent_at) < min(map(history.ended_at, (first, second))):
            meetings.add(frozenset((name, other)))
    return frozenset(names for names in meetings if len(names) > 1)
