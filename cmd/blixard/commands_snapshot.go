package main

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func (c *SnapshotCreateCmd) Run(g *Globals, s *session) error {
	stamp := time.Now().UTC().Format("-20060102-150405")
	name := cmp.Or(c.Name, c.VM[:min(len(c.VM), 63-len(stamp))]+stamp)
	return s.runChange(func(id string) error {
		p, err := s.API.Snapshot.CreateSnapshot(s.ctx, &blixardv1.CreateSnapshotRequest{RequestId: id, Name: name, Vm: c.VM})
		if err != nil {
			return err
		}
		if g.Wait {
			if p, err = awaitChange(s, s.snapshotWait(p, "snapshot create", blixardv1.SnapshotPhase_SNAPSHOT_PHASE_CREATING)); err != nil {
				return err
			}
			switch {
			case p == nil:
				return &failure.Failure{Code: failure.ExitConflict, What: "the snapshot " + name + " is gone", Why: errGone.Error()}
			case p.GetStatus().GetPhase() != blixardv1.SnapshotPhase_SNAPSHOT_PHASE_READY:
				return &failure.Failure{Code: failure.ExitError, What: "no snapshot of the VM " + c.VM + " was taken", Why: p.GetStatus().GetMessage(), Next: "blixard snapshot delete " + name + ", and try again"}
			}
		}
		return s.showSnapshot(p)
	})
}

// snapshotWait returns a wait that ends when a snapshot has left a phase. The result is nil if the
// snapshot was deleted.
func (s *session) snapshotWait(p *blixardv1.Snapshot, what string, while blixardv1.SnapshotPhase) *waitFor[*blixardv1.Snapshot] {
	return newWait(what+" "+p.GetName(), "blixard snapshot get "+p.GetName(), func() (*blixardv1.Snapshot, error) {
		r, err := s.API.Snapshot.GetSnapshot(s.ctx, &blixardv1.GetSnapshotRequest{Name: p.GetName()})
		if err != nil || r.GetUid() != p.GetUid() {
			return nil, err
		}
		return r, nil
	}, func(now *blixardv1.Snapshot) (string, bool, error) {
		return "on " + p.GetStatus().GetNode(), now == nil || now.GetStatus().GetPhase() != while, nil
	})
}

func (s *session) showSnapshot(p *blixardv1.Snapshot) error {
	return s.printResult(s.g, p, func() table { return snapshotTable([]*blixardv1.Snapshot{p}, time.Now()) })
}

func snapshotTable(list []*blixardv1.Snapshot, now time.Time) table {
	t := table{head: []string{"NAME", "VM", "STATE", "SIZE", "PAUSED", "NODE", "AGE"}, wide: []string{"UID", "HYPERVISOR", "SHA256"}}
	for _, p := range list {
		st := p.GetStatus()
		size, paused := "-", "-"
		if st.GetPause() != nil {
			size, paused = fmt.Sprintf("%d MiB", (st.GetSizeBytes()+1<<20-1)>>20), fmt.Sprintf("%d ms", st.GetPause().AsDuration().Milliseconds())
		}
		t.names = append(t.names, p.GetName())
		t.rows = append(t.rows, []string{
			p.GetName(), p.GetSpec().GetVm(), kebabCase(st.GetPhase().String(), "SNAPSHOT_PHASE_"), size, paused, st.GetNode(), ageText(p.GetCreateTime(), now),
			p.GetUid(), strings.TrimSpace(kebabCase(st.GetHypervisor().String(), "HYPERVISOR_") + " " + st.GetHypervisorVersion()), st.GetDigest(),
		})
		if st.GetMessage() != "" {
			t.notes = append(t.notes, p.GetName()+": "+st.GetMessage())
		}
	}
	return t
}

func (c *SnapshotGetCmd) Run(s *session) error {
	r, err := s.API.Snapshot.GetSnapshot(s.ctx, &blixardv1.GetSnapshotRequest{Name: c.Name, Stale: c.Stale})
	if err != nil {
		return err
	}
	return s.showSnapshot(r)
}

func (c *SnapshotListCmd) Run(g *Globals, s *session) error {
	all, err := s.listSnapshots(c.VM, c.Stale)
	if err != nil {
		return err
	}
	return s.printResult(g, all, func() table { return snapshotTable(all.GetSnapshots(), time.Now()) })
}

func (s *session) listSnapshots(vm string, stale bool) (*blixardv1.ListSnapshotsResponse, error) {
	return fetchAllPages(func(token string) (*blixardv1.ListSnapshotsResponse, error) {
		return s.API.Snapshot.ListSnapshots(s.ctx, &blixardv1.ListSnapshotsRequest{PageToken: token, Vm: vm, Stale: stale})
	})
}

func (c *SnapshotDeleteCmd) Run(g *Globals, t *terminal, s *session) error {
	what := "Delete the snapshot " + c.Names[0] + "?"
	if k := len(c.Names); k > 1 {
		what = fmt.Sprintf("Delete %d snapshots?", k)
	}
	if err := t.confirm(g, what); err != nil {
		return err
	}
	return s.changeAll(c.Names, nil, func(id, name string) (*acceptedChange, error) {
		r, err := s.API.Snapshot.DeleteSnapshot(s.ctx, &blixardv1.DeleteSnapshotRequest{RequestId: id, Name: name})
		if err != nil {
			return nil, err
		}
		w := s.snapshotWait(r, "snapshot delete", blixardv1.SnapshotPhase_SNAPSHOT_PHASE_DELETING)
		return &acceptedChange{wait: &w.wait, show: func() commandOutput {
			if w.ended && (g.Output == "table" || g.Output == "wide") {
				return commandOutput{text: fmt.Sprintf("Snapshot %s is deleted\n", name)}
			}
			return commandOutput{message: r, table: snapshotTable([]*blixardv1.Snapshot{r}, time.Now())}
		}}, nil
	})
}

func (c *SnapshotRestoreCmd) Run(g *Globals, t *terminal, s *session) error {
	if err := t.confirm(g, "Revert the VM to the snapshot "+c.Name+"? Later changes are lost, also on its disks."); err != nil {
		return err
	}
	return s.changeVMs("snapshot restore", []string{c.Name}, nil, func(id, name string) (vmResponse, error) {
		return s.API.Snapshot.RestoreSnapshot(s.ctx, &blixardv1.RestoreSnapshotRequest{RequestId: id, Name: name})
	}, untilConditions(vmStarted))
}

func (c *VMCloneCmd) Run(s *session) error {
	r, err := s.API.Snapshot.GetSnapshot(s.ctx, &blixardv1.GetSnapshotRequest{Name: c.Snapshot})
	if err != nil {
		return err
	}
	original, err := s.vmOfSnapshot(r)
	if err != nil {
		return err
	}
	return s.changeVMs("clone", []string{c.Name}, nil, func(id, name string) (vmResponse, error) {
		return s.API.Snapshot.CloneSnapshot(s.ctx, &blixardv1.CloneSnapshotRequest{
			RequestId: id, Name: c.Snapshot, Vm: name, Memory: c.Memory, Labels: original.GetLabels()})
	}, untilConditions(vmStarted))
}

// vmOfSnapshot returns the VM of which a snapshot was taken, or nil if the VM was deleted.
func (s *session) vmOfSnapshot(p *blixardv1.Snapshot) (*blixardv1.VM, error) {
	vm, err := s.getVM(p.GetSpec().GetVm())
	if connect.CodeOf(err) == connect.CodeNotFound || err == nil && vm.GetUid() != p.GetSpec().GetVmUid() {
		return nil, nil
	}
	return vm, err
}
