from roleml.core.actor.event_subscribers import *
