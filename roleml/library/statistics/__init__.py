"""Statistics of tables that stay at their clients."""
