// Package local starts Blixard nodes on this machine.
//
// A [Node] is one 'blixard serve' process with its directories. The VMs of a node outlive that
// process, so stopping a node and killing its VMs are separate steps. Node has three users:
//
//   - [Machine] is the node that commands such as 'blixard run' start on demand. The node outlives the
//     command, as a systemd service if possible.
//   - [DevCluster] is the cluster of 'blixard cluster dev': several nodes on loopback that end with the command.
//   - The end-to-end tests start, kill and restart nodes themselves.
package local

import "io"

// Output receives the text for the user while nodes start and stop.
type Output struct {
	Messages io.Writer
	// Progress replaces the status line. An empty string clears it.
	Progress func(line string)
}
