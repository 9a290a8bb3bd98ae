"""Members on a network with injected faults: delayed and lost packets, slow disks and failing DNS. It all runs inside a sandbox."""
