"""S12 to S18: what the nodes promise to those who call them."""
