"""Sites, and the hub that queues runs for them.

A user (`at_user`) sends a submission to the hub (`at_hub`), which chooses the sites. Each site
(`at_site`) asks the hub for its orders, checks them against its owner's rules (`site_rules`), and starts a
process for each run (`execution`). The hub's machine acts as a site: it runs the servers. `common` has the
messages between these machines, and `ui` has their web pages.
"""
