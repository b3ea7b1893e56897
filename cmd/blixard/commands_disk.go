package main

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func (c *DiskListCmd) Run(g *Globals, s *session) error {
	if !c.Left {
		all, err := fetchAllPages(func(token string) (*blixardv1.ListVMsResponse, error) {
			return s.API.VM.ListVMs(s.ctx, &blixardv1.ListVMsRequest{PageToken: token})
		})
		if err != nil {
			return err
		}
		return s.printResult(g, all, func() table { return diskTable(all.GetVms()) })
	}
	r, err := s.API.Disk.ListLeftDisks(s.ctx, &blixardv1.ListLeftDisksRequest{})
	if err != nil {
		return err
	}
	if err := s.printResult(g, r, func() table { return leftDiskTable(r.GetDisks(), time.Now()) }); err != nil {
		return err
	}
	if silent := r.GetUnreachableNodes(); len(silent) > 0 {
		return &failure.Failure{Code: failure.ExitPartial, What: "the list is incomplete", Why: strings.Join(silent, ", ") + " did not answer", Next: "blixard node list"}
	}
	return nil
}

// diskTable lists the disks that VMs own, as opposed to volumes.
func diskTable(vms []*blixardv1.VM) table {
	t := table{head: []string{"VM", "DISK", "HOST", "STATE"}, wide: []string{"UID", "MESSAGE"}}
	for _, vm := range vms {
		for _, d := range vm.GetStatus().GetDisks() {
			state := "waiting"
			switch {
			case d.GetMissing() != "":
				state = "missing"
			case d.GetCreated():
				state = "ready"
			}
			t.names = append(t.names, vm.GetName()+"/"+d.GetName())
			t.rows = append(t.rows, []string{vm.GetName(), d.GetName(), d.GetNode(), state, d.GetUid(), d.GetMissing()})
		}
	}
	return t
}

func leftDiskTable(list []*blixardv1.LeftDisk, now time.Time) table {
	t := table{head: []string{"ID", "HOST", "VM", "DISK", "SPACE", "AGE", "REASON"}, wide: []string{"VM UID", "PATH"}}
	for _, d := range list {
		t.names = append(t.names, d.GetId())
		t.rows = append(t.rows, []string{
			d.GetId(), d.GetNode(), cmp.Or(d.GetVm(), "-"), cmp.Or(d.GetDisk(), "-"), bytesText(d.GetUsedBytes()), ageText(d.GetLeaveTime(), now), d.GetReason(),
			d.GetVmUid(), d.GetPath(),
		})
	}
	return t
}

func (c *DiskAttachCmd) Run(s *session) error {
	return s.runChange(func(id string) error {
		r, err := s.API.Disk.AttachLeftDisk(s.ctx, &blixardv1.AttachLeftDiskRequest{RequestId: id, Id: c.ID, Volume: c.Volume})
		if err != nil {
			return err
		}
		return s.awaitAndShowVolume("attach", r)
	})
}

func (c *DiskDeleteCmd) Run(g *Globals, t *terminal, s *session) error {
	if err := t.confirm(g, fmt.Sprintf("Delete %s and all content? No other copy may exist.", countText(len(c.IDs), "disk"))); err != nil {
		return err
	}
	var deleted []commandOutput
	err := s.changeEach(c.IDs, func(id string) error {
		r, err := s.API.Disk.DeleteLeftDisk(s.ctx, &blixardv1.DeleteLeftDiskRequest{Id: id})
		if err == nil {
			deleted = append(deleted, commandOutput{message: r, table: leftDiskTable([]*blixardv1.LeftDisk{r}, time.Now())})
		}
		return err
	})
	return cmp.Or(err, s.showAll(deleted))
}
