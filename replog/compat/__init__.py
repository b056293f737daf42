"""Features of earlier releases that have no successor. The library itself needs none of them."""
