package daemon

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/loop"
	"github.com/blixard/blixard/proto/advice"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/durable"
)

// A node is superseded once it has learned that its cluster was restored: by a proof, or at the beginning of its
// rejoin. The restored cluster starts the same VMs, so the node takes three steps:
//
//  1. It stores a marker, with which no later daemon starts the node of this generation.
//  2. It stops the node. The old cluster gets no report, because it would start the VMs on its other hosts.
//  3. It shuts down the guests, and verifies that no process of a VM and no block server is left.
//
// A server that a proof has superseded also sends an alert (superseded_alert.go).
//
// The daemon then serves only a join, a rejoin or a restore, as in behind.go.

// supersededMessage begins the status of such a node.
const supersededMessage = "the cluster of this node was restored from a backup"

// supersededMarker names the generation that has ended, so it has no effect once the node has another.
type supersededMarker struct {
	ClusterID  string `json:"cluster"`
	Generation uint64 `json:"generation"`
	// Server is the address of a server of the restored cluster.
	Server string `json:"server"`
}

func (d *daemon) supersededFile() string { return filepath.Join(d.cfg.DataDir, "superseded") }

// supersededBy returns the server in the marker for a node, or "" if the node is not superseded.
func (d *daemon) supersededBy(id core.Identity) (server string, err error) {
	data, err := os.ReadFile(d.supersededFile())
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("check whether the cluster was restored: %w", err)
	}

	var marker supersededMarker
	if err := json.Unmarshal(data, &marker); err != nil {
		return "", fmt.Errorf("read %s: %w", d.supersededFile(), err)
	}
	if marker.ClusterID != id.ClusterID || marker.Generation != id.Generation {
		return "", nil
	}
	return marker.Server, nil
}

// TakeProof reports whether proof shows a newer generation of this node's cluster, and then begins to end its VMs.
func (d *daemon) TakeProof(proof []byte, server string) bool {
	isLive := d.live.Load() != nil // before the status, which has the servers only then
	status := d.Status()
	id := status.Identity
	ca := d.tls.Fingerprint()
	if !d.tls.IsSuperseded(proof, id.ClusterID, id.Generation) {
		return false
	}

	// This node may have been off while the CA was replaced, and the thief of a backup can call before the first Grant
	// arrives. The new CA may also arrive while the servers are asked.
	if d.tls.HasMissedNewCA(contactsOf(status.Servers), id.Generation) || d.tls.Fingerprint() != ca {
		return false
	}

	// The sender repeats the proof, so the call need not wait for a rejoin or an earlier proof.
	if isLive && d.lifecycleMu.TryLock() {
		go d.supersedeAndUnlock(id, server)
	}
	return true
}

// supersedeAndUnlock is supersede without a waiting user. The caller must have locked lifecycleMu.
func (d *daemon) supersedeAndUnlock(id core.Identity, server string) {
	defer d.lifecycleMu.Unlock()

	present := d.Status().Identity
	hasRejoined := present.ClusterID != id.ClusterID || present.Generation != id.Generation
	if d.ended || hasRejoined {
		return
	}

	d.log.Error(supersededMessage+": the node ends its VMs, and keeps their disks", "next", d.rejoinAdvice(server))
	go d.announceSuperseded(id, server, d.takeWebhook())
	if err := d.supersede(id, server); err != nil {
		d.log.Error("failed to end the VMs of the old cluster permanently, so they may run twice", "error", err)
	}
}

// supersede ends the node and its VMs permanently. An interrupted call can be repeated.
func (d *daemon) supersede(id core.Identity, server string) error {
	marker, err := json.Marshal(supersededMarker{ClusterID: id.ClusterID, Generation: id.Generation, Server: server})
	if err != nil {
		return err
	}
	writeErr := durable.WriteFile(d.supersededFile(), marker, 0o600) // a full disk must not keep the VMs running

	d.showSuperseded(id, d.rejoinAdvice(server))
	if err := d.endNodeAndVMs(id); err != nil {
		return err
	}
	if writeErr != nil {
		return failedPrecondition("cannot record that this node has left the old cluster: "+writeErr.Error(),
			"free some space in "+d.cfg.DataDir+", and repeat the command")
	}
	return nil
}

// rejoinAdvice returns both ways forward. The restore may have been a mistake. Each backup has the key that signs a proof, so
// server may also belong to a thief.
func (d *daemon) rejoinAdvice(server string) string {
	return "to continue with the restored cluster, run 'blixard cluster rejoin " + advice.Word(server) + "' on this machine; " +
		"to keep the old cluster, switch off or block the machine at " + server + ", and then on each superseded node delete " + d.supersededFile() +
		" and restart the daemon; if none of your admins has restored it, a backup was stolen: also run 'blixard cluster ca replace' on a server"
}

// showSuperseded sets the status of the daemon. The port stays open, so that the machine doesn't seem to be off.
func (d *daemon) showSuperseded(id core.Identity, advice string) {
	d.hidesPort.Store(false)
	why := apierr.Behind(supersededMessage+", so the node starts no VMs", advice)
	d.behind.Store(&core.Status{Identity: id, Behind: why})
}

// endNodeAndVMs stops the node, if it runs, and shuts down its guests. The result is nil only if no process of a VM
// and no block server is left, under any identity that the node has had.
func (d *daemon) endNodeAndVMs(id core.Identity) error {
	if live := d.live.Load(); live != nil {
		if err := d.retireNode(live); err != nil {
			return err
		}
	}

	isHost := id.ClusterID != "" && id.Host
	if isHost && hasLiveVMs(d.cfg.RunDir) {
		if err := d.shutDownGuests(id); err != nil {
			return failedPrecondition("cannot shut down the guests of this machine: "+err.Error(), "reboot this machine, and repeat the command")
		}
	}

	// Without an identity, the present one counts as an earlier one too.
	if problem := d.endEarlierInstances(core.Identity{}); problem != nil {
		return failedPrecondition("a VM of the old cluster may still run on this machine: "+problem.Why, problem.Next)
	}
	return nil
}

// shutDownGuests returns when each guest has powered off, or has used up its grace period. It needs no node, so it
// also works while the program is older than the database.
func (d *daemon) shutDownGuests(id core.Identity) (err error) {
	in := loop.NewInbox()
	defer in.Close()
	stopTicks := make(chan struct{})
	defer close(stopTicks)
	go sendTicks(in, stopTicks)

	// A liveNode without a loop closes the builder and the host.
	guests := &liveNode{log: d.log}
	defer guests.close()
	guests.builder, err = d.openBuilder()
	if err != nil {
		return err
	}
	guests.host, err = d.openHost(id, in, guests.builder)
	if err != nil {
		return err
	}

	var clock bootClock
	stopper := vmm.NewStopper(clock.Now())
	for !stopper.IsDone() {
		if d.closing.Load() {
			return errors.New("the daemon is stopping")
		}
		for _, input := range in.TakeAll(nil) {
			observed, _ := input.(core.Observed) // a tick has no observations
			for _, action := range stopper.Step(clock.Now(), vmm.Observed(observed)) {
				guests.host.Do(action)
			}
		}
	}
	return nil
}
