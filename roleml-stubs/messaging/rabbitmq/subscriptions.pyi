from roleml.messaging.rabbitmq.bindings import *
