package storage

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

// DiskCmd is 'blixard disk'.
type DiskCmd struct {
	List   diskListCmd   `cmd:"" aliases:"ls" help:"List the disks that belong to VMs, or orphaned disks."`
	Adopt  diskAdoptCmd  `cmd:"" help:"Turn an orphaned disk into a volume on the same host."`
	Delete diskDeleteCmd `cmd:"" aliases:"rm" help:"Delete orphaned disks and their content."`
}

type diskListCmd struct {
	Orphaned bool `help:"List the disks that no VM uses and no user has deleted."`
}

func (c *diskListCmd) Run(cli *cmdclient.Client) error {
	if c.Orphaned {
		return listOrphanedDisks(cli)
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
func listOrphanedDisks(cli *cmdclient.Client) error {
	list, err := cli.API.Disk.ListOrphanedDisks(cli.Context(), &blixardv1.ListOrphanedDisksRequest{})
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
	table := output.Table{Head: []string{"VM", "DISK", "COPIES", "STATE"}, Wide: []string{"UID", "VOLUME", "MESSAGE"}}
	for _, vm := range vms {
		for _, disk := range vm.GetStatus().GetDisks() {
			state := "waiting"
			switch {
			case disk.GetMissing() != "":
				state = "missing"
			case disk.GetCreated():
				state = "ready"
			}
			table.AddRow(vm.GetName()+"/"+disk.GetName(),
				vm.GetName(),
				disk.GetName(),
				vmview.CopiesText(disk.GetNode(), disk.GetReplication()),
				state,
				disk.GetUid(),
				disk.GetVolume(),
				disk.GetMissing(),
			)
		}
	}
	return table
}

func orphanTable(list ...*blixardv1.OrphanedDisk) output.Table {
	table := output.Table{Head: []string{"NAME", "VM", "DISK", "SPACE", "AGE", "REASON"}, Wide: []string{"VM UID", "PATH"}}
	for _, disk := range list {
		name := disk.GetNode() + "/" + disk.GetId()
		table.AddRow(name,
			name,
			cmp.Or(disk.GetVm(), "-"),
			cmp.Or(disk.GetDisk(), "-"),
			output.Bytes(disk.GetUsedBytes()),
			output.Age(disk.GetOrphanTime()),
			disk.GetReason(),
			disk.GetVmUid(),
			disk.GetPath(),
		)
	}
	return table
}

// splitOrphanedDisk divides HOST/ID. The server refuses a name without a host.
func splitOrphanedDisk(name string) (node, id string) {
	if node, id, ok := strings.Cut(name, "/"); ok {
		return node, id
	}
	return "", name
}

type diskAdoptCmd struct {
	Name    string `arg:"" help:"The disk as HOST/ID, which 'disk list --orphaned' shows."`
	Volume  string `arg:"" help:"Name of the new volume."`
	Project string `placeholder:"NAME" help:"Project of the new volume (default: that of the disk's VM or volume, if it still exists)."`
}

func (c *diskAdoptCmd) Run(cli *cmdclient.Client) error {
	node, disk := splitOrphanedDisk(c.Name)
	return cli.RunChange(func(id string) error {
		request := &blixardv1.AdoptOrphanedDiskRequest{RequestId: id, Id: disk, Volume: c.Volume, Node: node, Project: c.Project}
		volume, err := cli.API.Disk.AdoptOrphanedDisk(cli.Context(), request)
		if err != nil {
			return err
		}
		return awaitAndShowVolume(cli, "adopt", volume)
	})
}

type diskDeleteCmd struct {
	Names []string `arg:"" name:"name" help:"The disks as HOST/ID, which 'disk list --orphaned' shows."`
}

func (c *diskDeleteCmd) Run(cli *cmdclient.Client) error {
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
