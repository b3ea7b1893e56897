package daemon

import "github.com/blixard/blixard/vmm/durable"

// sweptDirs are the lasting directories in the data directory in which package durable writes. The stores of artifacts,
// templates and grants sweep their own. A walk of the whole tree would also find the files of guests in directory volumes.
var sweptDirs = []string{
	".",
	"tls",
	"nix/roots/*",
	blockDir,
	hostDir,
	hostDir + "/paths",
	hostDir + "/vms/*",
	hostDir + "/vms/*/disks",
	hostDir + "/volumes/*",
}

// sweepDataDir deletes the temporary files of a crash, which may be whole disks or old keys.
func (d *daemon) sweepDataDir() {
	if err := durable.Sweep(d.cfg.DataDir, sweptDirs...); err != nil {
		d.log.Warn("failed to delete the temporary files of a crash", "error", err)
	}
}
