package cli

import "github.com/blixard/blixard/cmd/blixard/cli/host"

// The commands for hosts. host_other.go declares the names of this file for other systems.
type (
	devClusterCmd  = host.DevClusterCmd
	serveCmd       = host.ServeCmd
	nodeStopVMsCmd = host.NodeStopVMsCmd
	nodeStopCmd    = host.NodeStopCmd
	doctorCmd      = host.DoctorCmd
	initCmd        = host.InitCmd
	joinCmd        = host.JoinCmd
	restoreCmd     = host.RestoreCmd
	rejoinCmd      = host.RejoinCmd
	nodeRestartCmd = host.NodeRestartCmd
	checkConfigCmd = host.CheckConfigCmd
)

var (
	hostHelp      = host.LongHelp
	childMain     = host.ChildMain
	findLocalNode = host.FindNode
)
