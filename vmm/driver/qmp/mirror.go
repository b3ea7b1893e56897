package qmp

import (
	"context"
	"fmt"
	"strings"
	"time"
)

// # How a disk moves with its guest
//
//	target   NBD server on a unix socket, an export for each disk     (Export)
//	source   mirror: everything once, and then whatever is written    (Mirror)
//	         ready: the target has all but the newest writes          (Mirrors)
//	         the guest is stopped; the job is ended, which has the
//	         rest written, and flushed                                (CompleteMirrors)
//
// A failed mirror does not affect the guest, which writes to its own disk first. Jobs and block
// nodes remain until RemoveMirrors.

const mirrorPrefix = "move-"

// MirrorState is the progress of a mirror.
type MirrorState struct {
	Drive string
	// Ready means that the target has all data except the newest writes.
	Ready bool
	// Ended means that the job has ended. Error is set if it failed.
	Ended bool
	Error string
	// Done of Total bytes; Total grows when the guest writes again.
	Done, Total uint64
}

type job struct {
	ID       string `json:"id"`
	Status   string `json:"status"`
	Error    string `json:"error"`
	Progress uint64 `json:"current-progress"`
	Total    uint64 `json:"total-progress"`
}

// Export lets one client of a unix socket write a drive's disk. The guest must not
// run yet.
func (c *Client) Export(ctx context.Context, socket, drive string) error {
	node, err := c.blockNode(ctx, drive)
	if err != nil {
		return err
	}
	exports, err := c.listExports(ctx)
	if err != nil {
		return err
	}
	if len(exports) == 0 {
		if err := c.startNBDServer(ctx, socket); err != nil && !strings.Contains(err.Error(), "already running") {
			return err
		}
	}
	for _, e := range exports {
		if e == mirrorPrefix+drive {
			return nil
		}
	}
	return c.Execute(ctx, "block-export-add", map[string]any{
		"type": "nbd", "id": mirrorPrefix + drive, "node-name": node, "name": drive, "writable": true,
	}, nil)
}

func (c *Client) startNBDServer(ctx context.Context, socket string) error {
	addr := map[string]any{"type": "unix", "data": map[string]any{"path": socket}}
	return c.Execute(ctx, "nbd-server-start", map[string]any{"addr": addr}, nil)
}

// Unexport removes all exports. Afterwards, only the guest can write to the disks.
func (c *Client) Unexport(ctx context.Context) error {
	err := c.Execute(ctx, "nbd-server-stop", nil, nil)
	if err != nil && strings.Contains(err.Error(), "not running") {
		err = nil
	}
	for err == nil {
		var left []string
		if left, err = c.listExports(ctx); err != nil || len(left) == 0 {
			return err
		}
		select { // a client is being disconnected
		case <-ctx.Done():
			return fmt.Errorf("QEMU still accepts writes to %v: %w", left, ctx.Err())
		case <-time.After(20 * time.Millisecond):
		}
	}
	return err
}

func (c *Client) listExports(ctx context.Context) (ids []string, err error) {
	var all []struct {
		ID string `json:"id"`
	}
	err = c.Execute(ctx, "query-block-exports", nil, &all)
	for _, e := range all {
		ids = append(ids, e.ID)
	}
	return ids, err
}

// blockNode returns the block node of a drive.
func (c *Client) blockNode(ctx context.Context, drive string) (string, error) {
	var all []struct {
		Device   string `json:"device"`
		Inserted struct {
			Node string `json:"node-name"`
		} `json:"inserted"`
	}
	if err := c.Execute(ctx, "query-block", nil, &all); err != nil {
		return "", err
	}
	for _, d := range all {
		if d.Device == drive && d.Inserted.Node != "" {
			return d.Inserted.Node, nil
		}
	}
	return "", fmt.Errorf("QEMU has no drive %s", drive)
}

// Mirror begins to copy a drive's disk to the export of that name on a unix socket.
func (c *Client) Mirror(ctx context.Context, socket, drive string) error {
	to := mirrorPrefix + drive
	err := c.Execute(ctx, "blockdev-add", map[string]any{
		"driver": "nbd", "node-name": to, "export": drive, "discard": "unmap",
		"server": map[string]any{"type": "unix", "path": socket},
	}, nil)
	if err != nil {
		return err
	}
	return c.Execute(ctx, "blockdev-mirror", map[string]any{
		"job-id": to, "device": drive, "target": to, "sync": "full", "auto-dismiss": false,
	}, nil)
}

// Mirrors returns the progress of all mirrors.
func (c *Client) Mirrors(ctx context.Context) (list []MirrorState, err error) {
	var jobs []job
	if err := c.Execute(ctx, "query-jobs", nil, &jobs); err != nil {
		return nil, err
	}
	for _, j := range jobs {
		drive, owned := strings.CutPrefix(j.ID, mirrorPrefix)
		if !owned {
			continue
		}
		ended := j.Status == "concluded" || j.Status == "null"
		list = append(list, MirrorState{Drive: drive, Ready: j.Status == "ready", Ended: ended, Error: j.Error, Done: j.Progress, Total: j.Total})
	}
	return list, nil
}

// CompleteMirrors completes the mirrors of a paused guest. Without an error, the targets have stored every
// write.
func (c *Client) CompleteMirrors(ctx context.Context, drives []string) error {
	for _, drive := range drives {
		// Without force, cancelling a ready mirror completes it.
		if err := c.Execute(ctx, "block-job-cancel", map[string]any{"device": mirrorPrefix + drive}, nil); err != nil {
			return err
		}
	}
	for {
		states, err := c.Mirrors(ctx)
		if err != nil {
			return err
		}
		ended := 0
		for _, m := range states {
			if m.Error != "" {
				return fmt.Errorf("drive %s: %s", m.Drive, m.Error)
			}
			if m.Ended {
				ended++
			}
		}
		if len(states) < len(drives) {
			return fmt.Errorf("%[2]d of %[1]d mirrors exist", len(drives), len(states))
		}
		if ended == len(states) {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("the disks are not synchronised yet: %w", ctx.Err())
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// RemoveMirrors cancels all mirrors in any state, and removes their jobs and block nodes.
func (c *Client) RemoveMirrors(ctx context.Context) error {
	for {
		states, err := c.Mirrors(ctx)
		if err != nil {
			return err
		}
		if len(states) == 0 {
			break
		}
		for _, m := range states {
			id := mirrorPrefix + m.Drive
			name := "job-dismiss"
			args := map[string]any{"id": id}
			if !m.Ended {
				name = "block-job-cancel"
				args = map[string]any{"device": id, "force": true}
			}
			if err := c.Execute(ctx, name, args, nil); err != nil && ctx.Err() != nil {
				return err
			} // after another error, the job may just have ended: the next round checks it
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("the mirror of a disk does not end: %w", ctx.Err())
		case <-time.After(10 * time.Millisecond):
		}
	}
	nodes, err := c.listNodes(ctx, mirrorPrefix)
	for i := 0; i < len(nodes) && err == nil; i++ {
		err = c.Execute(ctx, "blockdev-del", map[string]any{"node-name": nodes[i]}, nil)
	}
	return err
}

// listNodes returns the block nodes whose names have a prefix.
func (c *Client) listNodes(ctx context.Context, prefix string) (names []string, err error) {
	var nodes []struct {
		Name string `json:"node-name"`
	}
	err = c.Execute(ctx, "query-named-block-nodes", map[string]any{"flat": true}, &nodes)
	for _, n := range nodes {
		if strings.HasPrefix(n.Name, prefix) {
			names = append(names, n.Name)
		}
	}
	return names, err
}
