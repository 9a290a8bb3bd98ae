//! What the server's lease expiry needs from the node.
