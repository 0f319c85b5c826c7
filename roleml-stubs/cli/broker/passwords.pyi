from roleml.messaging.rabbitmq.admin.passwords import *
