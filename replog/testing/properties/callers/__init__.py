"""S12 to S19: what the nodes promise to those who call them."""
