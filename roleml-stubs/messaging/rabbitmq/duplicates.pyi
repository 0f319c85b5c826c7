from roleml.messaging.rabbitmq.redeliveries import *
