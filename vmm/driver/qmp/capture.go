package qmp

import (
	"context"
	"fmt"
	"slices"
	"strings"
)

// # How disks are read at one moment
//
//	device -> top (raw) -> cbw (copy-before-write) -> the disk's own node
//	                        ^      `-> old (a scratch file)
//	NBD export -> view (snapshot-access)
//
// PrepareCapture puts top between each device and its node. TakeCapture then points all tops to their
// cbw in one command. From then on, cbw saves old data before the guest overwrites them.
//
// A transaction of blockdev-backup would be shorter. But before QEMU 10.1, such a job passes the
// errors of its target to the guest.

// Prefixes of node names. Each is followed by the name of the disk's own node.
const (
	capturePrefix = "backup-"
	topPrefix     = capturePrefix + "top-"
	cbwPrefix     = capturePrefix + "cbw-"
	oldPrefix     = capturePrefix + "old-"
	viewPrefix    = capturePrefix + "view-"
)

// Disk is a block device of a guest.
type Disk struct {
	Serial   string `json:"-"`
	Device   string `json:"qdev"`
	Inserted struct {
		Node     string `json:"node-name"`
		ReadOnly bool   `json:"ro"`
		Image    struct {
			Bytes int64 `json:"virtual-size"`
		} `json:"image"`
	} `json:"inserted"`
}

// captureNode returns the name of a node that belongs to a disk's own node. Only QEMU's own names may contain '#'.
func captureNode(prefix, own string) string { return prefix + strings.ReplaceAll(own, "#", ".") }

func ownNode(prefix, node string) string {
	return strings.ReplaceAll(strings.TrimPrefix(node, prefix), ".", "#")
}

// Disks returns the block devices of the guest.
func (c *Client) Disks(ctx context.Context) (disks []Disk, err error) {
	if err := c.Execute(ctx, "query-block", nil, &disks); err != nil {
		return nil, err
	}
	for i, d := range disks {
		if err := c.Get(ctx, d.Device, "serial", &disks[i].Serial); err != nil {
			return nil, err
		}
	}
	return disks, nil
}

func topOptions(own, child string) map[string]any {
	return map[string]any{"driver": "raw", "node-name": captureNode(topPrefix, own), "file": child, "discard": "unmap"}
}

func (c *Client) setDrive(ctx context.Context, device, node string) error {
	return c.Execute(ctx, "qom-set", map[string]any{"path": device, "property": "drive", "value": node}, nil)
}

// PrepareCapture adds the nodes for a writable disk. The scratch file has the size of the disk, and may be
// unlinked afterwards. All nodes remain until RemoveCapture.
func (c *Client) PrepareCapture(ctx context.Context, d Disk, scratch string) error {
	own := d.Inserted.Node
	old := captureNode(oldPrefix, own)
	for _, node := range []map[string]any{
		{"driver": "file", "node-name": old, "filename": scratch, "discard": "unmap", "locking": "off", "cache": map[string]bool{"no-flush": true}},
		{
			"driver": "copy-before-write", "node-name": captureNode(cbwPrefix, own), "file": own, "target": old,
			"discard": "unmap", "on-cbw-error": "break-snapshot",
		},
		topOptions(own, own),
	} {
		if err := c.Execute(ctx, "blockdev-add", node, nil); err != nil {
			return err
		}
	}
	return c.setDrive(ctx, d.Device, captureNode(topPrefix, own))
}

// TakeCapture fixes the content of prepared disks. QEMU holds back the requests to all of them meanwhile.
func (c *Client) TakeCapture(ctx context.Context, disks []Disk) error {
	tops := []map[string]any{}
	for _, d := range disks {
		if !d.Inserted.ReadOnly {
			tops = append(tops, topOptions(d.Inserted.Node, captureNode(cbwPrefix, d.Inserted.Node)))
		}
	}

	// An empty list crashes QEMU 7.2, and its guest with it.
	if len(tops) == 0 {
		return nil
	}
	return c.Execute(ctx, "blockdev-reopen", map[string]any{"options": tops}, nil)
}

// ExportCapture serves the fixed content of disks on a unix socket. Each export has the serial of its disk as its name.
func (c *Client) ExportCapture(ctx context.Context, socket string, disks []Disk) error {
	for i, d := range disks {
		own := d.Inserted.Node
		view := captureNode(viewPrefix, own)
		node := map[string]any{"driver": "snapshot-access", "node-name": view, "file": captureNode(cbwPrefix, own)}
		if d.Inserted.ReadOnly {
			node = map[string]any{"driver": "raw", "node-name": view, "file": own, "read-only": true}
		}
		err := c.Execute(ctx, "blockdev-add", node, nil)
		if err == nil && i == 0 { // not earlier, because RemoveCapture does nothing without a node
			err = c.startNBDServer(ctx, socket)
		}
		if err == nil {
			err = c.Execute(ctx, "block-export-add", map[string]any{"type": "nbd", "id": view, "node-name": view, "name": d.Serial}, nil)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// RemoveCapture connects each device to its own node again, and removes all that a capture has added. A capture may
// be in any state, also half removed.
func (c *Client) RemoveCapture(ctx context.Context) error {
	nodes, err := c.listNodes(ctx, capturePrefix)
	if err != nil || len(nodes) == 0 {
		return err
	}
	remove := func(prefixes ...string) error {
		for _, prefix := range prefixes {
			for _, node := range slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return !strings.HasPrefix(n, prefix) }) {
				if err := c.Execute(ctx, "blockdev-del", map[string]any{"node-name": node}, nil); err != nil {
					return err
				}
			}
		}
		return nil
	}
	if err := c.Unexport(ctx); err != nil {
		return err
	}
	if err := remove(viewPrefix); err != nil {
		return err
	}
	disks, err := c.Disks(ctx)
	if err != nil {
		return err
	}
	for _, d := range disks {
		if !strings.HasPrefix(d.Inserted.Node, topPrefix) {
			continue
		}
		own := ownNode(topPrefix, d.Inserted.Node)
		// While cbw has a parent, it permits no other writer.
		if err = c.Execute(ctx, "blockdev-reopen", map[string]any{"options": []any{topOptions(own, own)}}, nil); err == nil {
			err = c.setDrive(ctx, d.Device, own)
		}
		if err != nil {
			return fmt.Errorf("disk %s: %w", d.Serial, err)
		}
	}
	return remove(topPrefix, cbwPrefix, oldPrefix)
}
