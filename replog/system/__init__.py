"""Operating system interfaces: system calls, file permissions and ownership, signals."""
