"""The pages of `roleml ui`, for a hub's users and for a site's owner."""
