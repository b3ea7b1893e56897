package qmp

import (
	"context"
	"errors"
	"fmt"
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
		Node     string   `json:"node-name"`
		File     string   `json:"file"`
		Format   string   `json:"drv"`
		ReadOnly bool     `json:"ro"`
		Bitmaps  []Bitmap `json:"dirty-bitmaps"`
		Image    struct {
			Bytes int64 `json:"virtual-size"`
		} `json:"image"`
	} `json:"inserted"`
}

// CapturedDisk is a disk in a capture.
type CapturedDisk struct {
	Disk
	// Name is that of the export.
	Name string
	// ParentToken is for Tracks. If that is true, the export has a ChangesBitmap.
	ParentToken string
}

// captureNode returns the name of a node that belongs to a disk's own node. Only QEMU's own names may contain '#'.
func captureNode(prefix, own string) string { return prefix + strings.ReplaceAll(own, "#", ".") }

// ownNode is the inverse of captureNode.
func ownNode(prefix, node string) string {
	return strings.ReplaceAll(strings.TrimPrefix(node, prefix), ".", "#")
}

// Disks returns the block devices of the guest.
func (c *Client) Disks(ctx context.Context) ([]Disk, error) {
	var disks []Disk
	if err := c.Execute(ctx, "query-block", nil, &disks); err != nil {
		return nil, err
	}

	for i, disk := range disks {
		err := c.Get(ctx, disk.Device, "serial", &disks[i].Serial)
		if _, hasNoSerial := errors.AsType[*Error](err); err != nil && !hasNoSerial { // a Nix runner may have any device
			return nil, err
		}
	}
	return disks, nil
}

// topOptions describes the top node of the disk whose own node is own. The top passes all requests to child.
func topOptions(own, child string) map[string]any {
	return map[string]any{"driver": "raw", "node-name": captureNode(topPrefix, own), "file": child, "discard": "unmap"}
}

// setDrive connects a device of the guest to a node.
func (c *Client) setDrive(ctx context.Context, device, node string) error {
	return c.Execute(ctx, "qom-set", map[string]any{"path": device, "property": "drive", "value": node}, nil)
}

// PrepareCapture adds the nodes for a writable disk. The scratch file has the size of the disk, and may be
// unlinked afterwards. All nodes remain until RemoveCapture.
func (c *Client) PrepareCapture(ctx context.Context, disk Disk, scratch string) error {
	own := disk.Inserted.Node
	old := map[string]any{
		"driver":    "file",
		"node-name": captureNode(oldPrefix, own),
		"filename":  scratch,
		"discard":   "unmap",
		"locking":   "off",
		"cache":     map[string]bool{"no-flush": true},
	}
	cbw := map[string]any{
		"driver":       "copy-before-write",
		"node-name":    captureNode(cbwPrefix, own),
		"file":         own,
		"target":       captureNode(oldPrefix, own),
		"discard":      "unmap",
		"on-cbw-error": "break-snapshot", // a full scratch file fails the backup, and not the guest's write
	}
	top := topOptions(own, own) // bypasses cbw until TakeCapture

	for _, node := range []map[string]any{old, cbw, top} {
		if err := c.addNode(ctx, node); err != nil {
			return err
		}
	}
	return c.setDrive(ctx, disk.Device, captureNode(topPrefix, own))
}

// TakeCapture fixes the content of prepared disks. QEMU holds back the requests to all of them meanwhile.
func (c *Client) TakeCapture(ctx context.Context, disks []CapturedDisk) error {
	var tops []map[string]any
	for _, disk := range disks {
		if disk.Inserted.ReadOnly {
			continue
		}
		own := disk.Inserted.Node
		tops = append(tops, topOptions(own, captureNode(cbwPrefix, own)))
	}

	// An empty list crashes QEMU 7.2, and its guest with it.
	if len(tops) == 0 {
		return nil
	}
	return c.Execute(ctx, "blockdev-reopen", map[string]any{"options": tops}, nil)
}

// ExportCapture serves the fixed content of disks on a unix socket.
func (c *Client) ExportCapture(ctx context.Context, socket string, disks []CapturedDisk) error {
	for i, disk := range disks {
		view := captureNode(viewPrefix, disk.Inserted.Node)
		if err := c.addNode(ctx, viewOptions(view, disk.Disk)); err != nil {
			return err
		}

		// The server starts only after the first node, because RemoveCapture does nothing without a node.
		if i == 0 {
			if err := c.startNBDServer(ctx, socket); err != nil {
				return err
			}
		}

		export := map[string]any{"type": "nbd", "id": view, "node-name": view, "name": disk.Name}
		if disk.Tracks(disk.ParentToken) {
			if err := c.copyChanges(ctx, disk.Disk, view, disk.ParentToken); err != nil {
				return err
			}
			export["bitmaps"] = []string{ChangesBitmap}
		}
		if err := c.Execute(ctx, "block-export-add", export, nil); err != nil {
			return err
		}
	}
	return nil
}

// viewOptions describes a node that shows the fixed content of a disk. A read-only disk has no cbw.
func viewOptions(name string, disk Disk) map[string]any {
	own := disk.Inserted.Node
	if disk.Inserted.ReadOnly {
		return map[string]any{"driver": "raw", "node-name": name, "file": own, "read-only": true}
	}
	return map[string]any{"driver": "snapshot-access", "node-name": name, "file": captureNode(cbwPrefix, own)}
}

// RemoveCapture connects each device to its own node again, and removes all that a capture has added. A capture may
// be in any state, also half removed.
func (c *Client) RemoveCapture(ctx context.Context) error {
	nodes, err := c.listNodes(ctx, capturePrefix)
	if err != nil {
		return err
	}
	if len(nodes) == 0 {
		return nil
	}

	// QEMU deletes only a node that nothing uses, so each user goes before its node.
	if err := c.Unexport(ctx); err != nil {
		return err
	}
	if err := c.deleteNodes(ctx, nodes, viewPrefix); err != nil {
		return err
	}

	disks, err := c.Disks(ctx)
	if err != nil {
		return err
	}
	for _, disk := range disks {
		if err := c.reconnectOwnNode(ctx, disk); err != nil {
			return fmt.Errorf("disk %s: %w", disk.Serial, err)
		}
	}

	for _, prefix := range []string{topPrefix, cbwPrefix, oldPrefix} {
		if err := c.deleteNodes(ctx, nodes, prefix); err != nil {
			return err
		}
	}
	return nil
}

// reconnectOwnNode connects a device to its own node again, if the device is on the top node of a capture.
func (c *Client) reconnectOwnNode(ctx context.Context, disk Disk) error {
	if !strings.HasPrefix(disk.Inserted.Node, topPrefix) {
		return nil
	}
	own := ownNode(topPrefix, disk.Inserted.Node)

	// While cbw has a parent, it permits no other writer. So top must bypass cbw first.
	bypass := map[string]any{"options": []any{topOptions(own, own)}}
	if err := c.Execute(ctx, "blockdev-reopen", bypass, nil); err != nil {
		return err
	}
	return c.setDrive(ctx, disk.Device, own)
}
