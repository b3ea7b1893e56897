package storage

import (
	"cmp"
	"fmt"
	"path"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/backup"
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

// DiskCmd is 'blixard disk'.
type DiskCmd struct {
	List    diskListCmd    `cmd:"" aliases:"ls" help:"List the disks that belong to VMs, orphaned disks, or the trash."`
	Restore diskRestoreCmd `cmd:"" help:"Bring back a deleted or orphaned disk."`
	Purge   diskPurgeCmd   `cmd:"" help:"Permanently delete orphaned disks, or disks in the trash."`
}

type diskListCmd struct {
	Orphaned bool `help:"List the disks that no VM uses and no user has deleted."`
	Trash    bool `help:"List the deleted volumes and disks that hosts still keep."`
}

func (c *diskListCmd) Run(cli *cmdclient.Client) error {
	if c.Orphaned && c.Trash {
		return failure.Usagef("--orphaned and --trash select different lists: give only one of them")
	}
	if c.Orphaned || c.Trash {
		return listOrphanedDisks(cli, &blixardv1.ListOrphanedDisksRequest{Trash: c.Trash})
	}

	all, err := client.AllPages(func(token string) (*blixardv1.ListVMsResponse, error) {
		return cli.API.VM.ListVMs(cli.Context(), &blixardv1.ListVMsRequest{PageToken: token})
	})
	if err != nil {
		return err
	}
	return cli.Print(all, diskTable(all.GetVms()))
}

// listOrphanedDisks prints the orphaned disks of all hosts that answer, and fails if one does not.
func listOrphanedDisks(cli *cmdclient.Client, request *blixardv1.ListOrphanedDisksRequest) error {
	list, err := cli.API.Disk.ListOrphanedDisks(cli.Context(), request)
	if err != nil {
		return err
	}
	if err := cli.Print(list, orphanTable(list.GetDisks()...)); err != nil {
		return err
	}

	if unreachable := list.GetUnreachableNodes(); len(unreachable) > 0 {
		return &failure.Failure{
			Code: failure.ExitPartial,
			What: "the list is incomplete",
			Why:  strings.Join(unreachable, ", ") + " did not answer",
			Next: "blixard node list",
		}
	}
	return nil
}

// diskTable lists the disks that VMs own, as opposed to volumes.
func diskTable(vms []*blixardv1.VM) output.Table {
	table := output.Table{Head: []string{"VM", "DISK", "COPIES ON", "STATE", "KIND"}, Wide: []string{"UID", "VOLUME", "MESSAGE"}}
	for _, vm := range vms {
		for _, disk := range vm.GetStatus().GetDisks() {
			state := "waiting"
			switch {
			case disk.GetMissing() != "":
				state = "missing"
			case disk.GetCreated():
				state = "ready"
			}

			kind := "persistent"
			if disk.GetEphemeral() {
				kind = "ephemeral"
			}
			table.AddRow(vm.GetName()+"/"+disk.GetName(),
				vm.GetName(),
				disk.GetName(),
				vmview.CopiesText(disk.GetNode(), disk.GetReplication()),
				state,
				kind,
				disk.GetUid(),
				disk.GetVolume(),
				disk.GetMissing(),
			)
		}
	}
	return table
}

func orphanTable(list ...*blixardv1.OrphanedDisk) output.Table {
	table := output.Table{
		Head: []string{"NAME", "VM", "VOLUME OR DISK", "SPACE", "AGE", "KEPT UNTIL", "COPIES ON", "REASON"},
		Wide: []string{"VM UID", "PATH", "COPIES"},
	}
	for _, disk := range list {
		name := disk.GetId()
		copies := disk.GetCopies()
		if len(copies) == 0 {
			name = disk.GetNode() + "/" + disk.GetId()
			copies = []*blixardv1.OrphanedCopy{{Id: disk.GetId(), Node: disk.GetNode(), Outdated: disk.GetOutdated(), Path: disk.GetPath()}}
		}

		var hosts, paths, names []string
		for _, file := range copies {
			host := file.Node
			if file.Outdated {
				host += " (outdated)"
			}
			hosts = append(hosts, host)
			paths = append(paths, file.Path)
			names = append(names, file.Node+"/"+file.Id)
		}

		keptUntil := "-"
		if disk.GetExpireTime() != nil {
			keptUntil = output.Date(disk.ExpireTime)
		}
		table.AddRow(name,
			name,
			cmp.Or(disk.GetVm(), "-"),
			cmp.Or(disk.GetDisk(), "-"),
			output.Bytes(disk.GetUsedBytes()),
			output.Age(disk.GetOrphanTime()),
			keptUntil,
			strings.Join(hosts, ", "),
			disk.GetReason(),
			disk.GetVmUid(),
			strings.Join(paths, " "),
			strings.Join(names, " "),
		)
	}
	return table
}

// splitOrphanedDisk divides HOST/ID. The name of an entry with copies has no host.
func splitOrphanedDisk(name string) (node, id string) {
	if node, id, ok := strings.Cut(name, "/"); ok {
		return node, id
	}
	return "", name
}

type diskRestoreCmd struct {
	Name    string `arg:"" help:"A name from 'disk list --trash' or 'disk list --orphaned', or one copy as HOST/ID."`
	Target  string `arg:"" optional:"" help:"New or existing volume, or VM/DISK (default: what the disk was)."`
	Project string `placeholder:"NAME" help:"Project of a new volume (default: that of the disk's VM or volume)."`
}

// Help returns the details for --help.
func (*diskRestoreCmd) Help() string {
	return `The command takes a copy that was in sync. Any other copy must be named as HOST/ID, which 'disk list -o wide' shows.

A new volume gets the disk at once, on the host that has it. For an existing volume or a disk of a VM, the command asks first. It then copies the data, restarts the VMs that use them, and keeps the source and the replaced data as orphaned disks.

Examples:
  blixard disk restore disk-3f0c9a11be
  blixard disk restore disk-3f0c9a11be old-data    # beside the original, to look inside
  blixard disk restore disk-3f0c9a11be db/var.img  # into the VM db`
}

func (c *diskRestoreCmd) Run(cli *cmdclient.Client) error {
	node, id := splitOrphanedDisk(c.Name)
	disk, err := cli.API.Disk.GetOrphanedDisk(cli.Context(), &blixardv1.GetOrphanedDiskRequest{Node: node, Id: id})
	if err != nil {
		return err
	}

	target := cmp.Or(c.Target, path.Join(disk.Vm, disk.Disk))
	if target == "" {
		return failure.Usagef("the earlier name of %s is unknown: add the name of a volume", c.Name)
	}

	if disk.Outdated {
		fmt.Fprintln(cli.Err, output.OneLine("Warning: "+c.Name+" may lack the newest writes to the disk."))
	}

	var present interface{ GetProject() string }
	vm, _, isOfVM := strings.Cut(target, "/")
	if isOfVM {
		present, err = cli.API.VM.GetVM(cli.Context(), &blixardv1.GetVMRequest{Name: vm})
	} else {
		present, err = cli.API.Volume.GetVolume(cli.Context(), &blixardv1.GetVolumeRequest{Name: target})
	}

	isMissing := connect.CodeOf(err) == connect.CodeNotFound
	switch {
	case isMissing && !isOfVM:
		return c.restoreAsNewVolume(cli, disk, target)
	case err != nil && !isMissing: // for a missing VM, the restore has the better advice
		return err
	case c.Project != "":
		return failure.Usagef("--project applies only to a new volume, and not to %s", target)
	}
	return backup.RestoreDisk(cli, disk, target, present.GetProject())
}

func (c *diskRestoreCmd) restoreAsNewVolume(cli *cmdclient.Client, disk *blixardv1.OrphanedDisk, name string) error {
	return cli.RunChange(func(id string) error {
		request := &blixardv1.AdoptOrphanedDiskRequest{RequestId: id, Id: disk.Id, Volume: name, Node: disk.Node, Project: c.Project}
		volume, err := cli.API.Disk.AdoptOrphanedDisk(cli.Context(), request)
		if err != nil {
			return err
		}
		if err := awaitAndShowVolume(cli, "restore", volume); err != nil {
			return err
		}

		const stale = true
		nodes, _ := cli.ListNodes(stale) // the volume is restored, so an error only shortens the advice
		fmt.Fprintln(cli.Err, describeSingleCopy(name, nodes.GetNodes()))
		return nil
	})
}

// describeSingleCopy returns the note for a restored volume. It advises more copies only if the cluster has hosts for them.
func describeSingleCopy(volume string, nodes []*blixardv1.Node) string {
	hosts := 0
	for _, node := range nodes {
		if node.GetStatus().GetHost() && node.Status.Phase != blixardv1.NodePhase_NODE_PHASE_LOST {
			hosts++
		}
	}
	if hosts < 2 {
		return "The volume has one copy."
	}
	return "The volume has one copy. A deploy of its project adds the others, and so does " +
		advice.Blixard("volume", "update", volume, "--copies", "2").Quoted() + "."
}

type diskPurgeCmd struct {
	Names []string `arg:"" name:"name" help:"Names from 'disk list --trash' or 'disk list --orphaned', or single copies as HOST/ID."`
}

func (c *diskPurgeCmd) Run(cli *cmdclient.Client) error {
	question := fmt.Sprintf("Delete %s and all content? No other copy may exist.", output.Count(len(c.Names), "disk"))
	if err := cli.Confirm(question); err != nil {
		return err
	}

	var deleted []output.Result
	deleteErr := cli.ChangeEach(c.Names, func(name string) error {
		node, id := splitOrphanedDisk(name)
		disk, err := cli.API.Disk.DeleteOrphanedDisk(cli.Context(), &blixardv1.DeleteOrphanedDiskRequest{Id: id, Node: node})
		if err != nil {
			return err
		}
		deleted = append(deleted, output.Result{Message: disk, Table: orphanTable(disk)})
		return nil
	})

	// The deleted disks are printed even if others have failed.
	printErr := cli.PrintAll(deleted)
	if deleteErr != nil {
		return deleteErr
	}
	return printErr
}
