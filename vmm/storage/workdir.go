package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// A Nix runner finds its images in its working directory. An image with one copy is a hard link to the file of its volume,
// so the hypervisor's user needs no access to the directories of volumes.
//
// A preStart script can delete an image, which the runner then creates again, as is usual for a writable overlay of the
// Nix store. The new file must become the volume. But a user can put a file at the same name, and the two look alike.
//
// Invariant: a file replaces a volume only under a recorded permission, which ends when the hypervisor first responds.
//
//	LinkImage ──► the runner may replace the image ──► SettleImages ──► any other file is orphaned ──► UnlinkImages
//
// Suppose that a user renames a file to var.img while the guest runs. The guest still writes the volume, and backups still
// read it. When the guest ends, the user's file becomes an orphaned disk.
//
// If the daemon ends before SettleImages, the permission lasts until the next daemon adopts the VM. The same holds for each VM
// that release 0.1.0 has started. Two more rules limit the harm of a user's file in that time: a volume that the hypervisor
// has locked is never replaced, and the file that is replaced goes to the trash.

// Links has an entry for each image that may be linked into a working directory, by its name. The value is the inode that
// the runner may replace or has replaced, or 0 once the runner has kept it.
type Links = map[string]uint64

// WorkDir is the working directory of an instance, with the parts of its record that concern the images.
type WorkDir struct {
	Path      string
	VM, VMUID string
	Volumes   []OpenVolume
	// Links points into the record. The methods replace the map, and never modify it.
	Links *Links
	// Record durably stores the record.
	Record func() error
	// IsProxy reports whether the name of an image leads to its volume through a block server.
	IsProxy func(name string) (bool, error)
}

// ErrUnfitImage means that a new image of a runner will never become its volume, for example because it is too large.
var ErrUnfitImage = errors.New("the file can't become the volume")

// VMsDir returns the directory that has the records and the working directories of the VMs.
func VMsDir(state string) string { return filepath.Join(state, "vms") }

func (d WorkDir) pathOf(open OpenVolume) string { return filepath.Join(d.Path, open.Disk) }

// linked returns the volumes that have an entry in Links.
func (d WorkDir) linked() (list []OpenVolume) {
	for _, open := range d.Volumes {
		if _, isLinked := (*d.Links)[open.Disk]; isLinked {
			list = append(list, open)
		}
	}
	return list
}

// withdraw records links that permit less. After an error the file may have either version, so the earlier links stay, and
// the next call withdraws them again.
func (d WorkDir) withdraw(links Links) error {
	earlier := *d.Links
	if maps.Equal(links, earlier) {
		return nil
	}

	*d.Links = links
	err := d.Record()
	if err != nil {
		*d.Links = earlier
	}
	return err
}

// LinkImage gives an open volume its name in a working directory, and permits the runner to replace it.
func (v *Volumes) LinkImage(dir WorkDir, open OpenVolume) error {
	if err := v.FreeImageName(dir, open); err != nil {
		return err
	}
	disk, err := v.sys.Lstat(v.DiskPath(open.Volume))
	if err != nil {
		return err
	}

	// The record comes first, so that the next daemon removes the link after a crash. The file may have the new permission
	// even after an error, so that stays for UnlinkImages to withdraw.
	links := Links{}
	maps.Copy(links, *dir.Links)
	links[open.Disk] = disk.ID.Inode
	*dir.Links = links
	if err := dir.Record(); err != nil {
		return err
	}
	return v.sys.Link(v.DiskPath(open.Volume), dir.pathOf(open))
}

// FreeImageName durably removes the link to a volume's file from a working directory. Another file with its name is orphaned.
func (v *Volumes) FreeImageName(dir WorkDir, open OpenVolume) error {
	file := dir.pathOf(open)
	if err := v.RemoveLink(open.Volume, file); err != nil {
		return err
	}
	stray := Orphan{VM: dir.VM, VMUID: dir.VMUID, Disk: open.Disk, Reason: "a disk of the VM has the name of this file"}
	if err := v.orphans.AddUnlessEmpty(file, stray); err != nil {
		return err
	}

	// A user or a killed daemon may have removed a file without a sync. After a power cut, it would count as the runner's.
	err := v.sys.SyncDir(dir.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// SettleImages gives each volume the file that the runner has put in the place of its link, and ends the runner's permission.
// Call it once the hypervisor has opened its images. Later calls change nothing. After ErrUnfitImage the guest must end,
// because its writes don't reach its volume. After another error, the next call or UnlinkImages continues.
func (v *Volumes) SettleImages(dir WorkDir) error {
	links := maps.Clone(*dir.Links)
	for _, open := range dir.linked() {
		isReplaced, err := v.followRunner(dir, open)
		if err != nil {
			return fmt.Errorf("keep the image %s of the runner: %w", open.Disk, err)
		}
		if !isReplaced {
			links[open.Disk] = 0
		}
	}
	return dir.withdraw(links)
}

// UnlinkImages removes the images of an instance that has ended from its working directory. After an error, a volume may
// lack the guest's writes, so the call must succeed before the VM starts again, moves or is removed.
func (v *Volumes) UnlinkImages(dir WorkDir) error {
	links := maps.Clone(*dir.Links)
	var failures []error
	for _, open := range dir.linked() {
		if err := v.unlinkImage(dir, open); err != nil {
			failures = append(failures, fmt.Errorf("remove the image %s from %s: %w", open.Disk, dir.Path, err))
			continue
		}
		delete(links, open.Disk)
	}

	failures = append(failures, dir.withdraw(links))
	return errors.Join(failures...)
}

func (v *Volumes) unlinkImage(dir WorkDir, open OpenVolume) error {
	// The guest may have ended before SettleImages.
	_, err := v.followRunner(dir, open)
	if err != nil && !errors.Is(err, ErrUnfitImage) {
		return err
	}
	warnIfError(v.log, "a file of a runner becomes an orphaned disk", err)
	return v.FreeImageName(dir, open)
}

// IsImageReplaced reports whether the runner has replaced the image of a volume since its start.
func (v *Volumes) IsImageReplaced(dir WorkDir, open OpenVolume) (bool, error) {
	state, err := v.inspectImage(dir, open)
	return state != imageKept, err
}

// followRunner makes a new image of the runner its volume, and reports whether the runner has replaced the image.
func (v *Volumes) followRunner(dir WorkDir, open OpenVolume) (isReplaced bool, _ error) {
	state, err := v.inspectImage(dir, open)
	if err != nil || state != imageNew {
		return state == imageFollowed, err
	}

	err = v.replaceImage(open.Volume, dir.pathOf(open))
	isLasting := !hostfs.IsUnknown(err) || errors.Is(err, unix.EPERM) // a directory can't be linked
	if err != nil && isLasting {
		return true, fmt.Errorf("%w: %w", ErrUnfitImage, err)
	}
	return true, err
}

// imageState is what a runner has done with an image.
type imageState int

const (
	imageKept     imageState = iota // the guest has the file that was linked
	imageNew                        // the runner has created another file
	imageFollowed                   // the volume has that file already, or one from an operator
)

func (v *Volumes) inspectImage(dir WorkDir, open OpenVolume) (imageState, error) {
	replaceable, isLinked := (*dir.Links)[open.Disk]
	if !isLinked {
		return imageKept, nil
	}

	// This call also repeats a failed sync of the record's directory: see durability.go.
	image, imageErr := v.sys.Lstat(dir.pathOf(open))
	if hostfs.IsUnknown(imageErr) {
		return imageKept, imageErr
	}
	if replaceable == 0 {
		return imageKept, nil
	}

	disk, err := v.sys.Lstat(v.DiskPath(open.Volume))
	if hostfs.IsUnknown(err) {
		return imageKept, err
	}
	if disk.ID.Inode != replaceable {
		return imageFollowed, nil
	}

	hasNoImage := imageErr != nil || (image.IsRegular && image.Size == 0) // the runner has ended before it had a new one
	if hasNoImage || image.ID == disk.ID {
		return imageKept, nil
	}
	if isProxy, err := dir.IsProxy(open.Disk); isProxy || err != nil {
		return imageKept, err
	}

	// If the hypervisor has locked the volume, the other file has come after its start.
	err = checkLocks(v.sys, v.DiskPath(open.Volume), vfs.File.AreBytesLocked)
	if errors.Is(err, ErrInUse) {
		return imageKept, nil
	}
	return imageNew, err
}
