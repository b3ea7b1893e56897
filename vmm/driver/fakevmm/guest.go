package fakevmm

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/vmm/guest/testmarks"
	"github.com/blixard/blixard/vmm/guest/testparams"
)

// runGuest simulates the guest, including its reboots.
func (f *fake) runGuest() {
	savedTicks := <-f.started
	if savedTicks == 0 {
		if code, early := f.faultParam("early"); early {
			fmt.Fprintln(os.Stderr, "fake: it ends before its guest is up")
			os.Exit(code)
		}
		time.Sleep(100 * time.Millisecond)
	}

	for {
		f.runUntilReset(savedTicks)
		if f.vendor == Firecracker {
			os.Exit(0) // Firecracker exits on a reset
		}

		f.writeEvent("vm", "rebooting")
		f.writeEvent("vm", "rebooted")
		savedTicks = 0
	}
}

// runUntilReset continues the guest from the tick of a snapshot, or boots it if that is 0.
func (f *fake) runUntilReset(savedTicks int) {
	boots := savedTicks == 0

	f.mu.Lock()
	f.button = make(chan struct{}, 1)
	f.ticks = savedTicks
	if boots {
		f.state = stateRunning
	}
	params, err := testparams.Parse(f.machine.Cmdline)
	f.mu.Unlock()
	if err != nil {
		fmt.Printf("blixard-guest: %v\n", err)
	}

	if boots {
		f.writeEvent("vm", "booted")
		if staysUp := f.bootGuest(params); !staysUp {
			return
		}
	}
	f.tickUntilShutdown(params)
}

// bootGuest prints the guest's boot output, and returns false if the guest resets right away.
func (f *fake) bootGuest(params testparams.Params) bool {
	time.Sleep(50 * time.Millisecond)
	for _, nic := range params.Nets.List() {
		fmt.Printf("blixard-guest: net %s %s\n", nic.Device, nic.Addr)
	}
	f.writeMarks(params)
	f.loadCount(params)
	select {
	case <-f.button: // pressed before the guest listened
	default:
	}
	fmt.Printf("blixard-guest: up name=%s uid=%s attempt=%d\n", params.Name, params.UID, params.Attempt)

	if code, exits := f.faultParam("exit"); exits {
		time.Sleep(300 * time.Millisecond)
		os.Exit(code)
	}

	switch params.Behave.Kind {
	case testparams.Exit:
		f.powerOff()
		return false
	case testparams.Panic:
		fmt.Println("Kernel panic - not syncing: as it was told")
		f.writeEvent("guest", "panic")
		return false
	case testparams.Reboot:
		return false
	}
	return true
}

// writeMarks appends a mark to each disk in blixard.note, and prints all marks of the disk.
func (f *fake) writeMarks(params testparams.Params) {
	for _, serial := range strings.FieldsFunc(params.Note, func(r rune) bool { return r == ',' }) {
		i := f.findDrive(params, serial)
		if i < 0 {
			fmt.Printf("blixard-guest: error: disk %s: not found\n", serial)
			continue
		}

		newMark := ""
		if !f.machine.Drives[i].ReadOnly {
			newMark = fmt.Sprintf("%d-%s", params.Attempt, rand.Text()[:6])
		}

		marks, err := testmarks.Append(f.drives[i], testmarks.Offset, newMark)
		if err != nil {
			fmt.Printf("blixard-guest: error: disk %s: %v\n", serial, err)
			continue
		}
		fmt.Printf("blixard-guest: disk %s has the marks %s\n", serial, strings.Join(marks, " "))
	}
}

// findDrive returns the index of the drive with a serial, or -1.
func (f *fake) findDrive(params testparams.Params, serial string) int {
	if params.Disks != "" { // Firecracker has no serials
		return slices.Index(strings.Split(params.Disks, ","), serial)
	}
	return slices.IndexFunc(f.machine.Drives, func(d drive) bool { return d.Serial == serial })
}

// tickUntilShutdown prints ticks while the guest is not paused, until it shuts down.
func (f *fake) tickUntilShutdown(params testparams.Params) {
	button := "power button"
	if f.vendor == Firecracker {
		button = "ctrl-alt-del"
	}

	for {
		select {
		case <-time.After(params.Tick):
			f.tick(params)
		case <-f.button:
			if params.Behave.Kind == testparams.Deaf {
				fmt.Printf("blixard-guest: %s, ignored\n", button)
				continue
			}
			fmt.Printf("blixard-guest: %s, shutting down\n", button)
			f.powerOff()
			return
		}
	}
}

func (f *fake) tick(params testparams.Params) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.state != stateRunning {
		return
	}

	f.ticks++
	f.touchMemory()
	if err := f.storeCount(params); err != nil {
		fmt.Printf("blixard-guest: error: disk %s: %v\n", params.Count, err)
	}
	fmt.Printf("blixard-guest: tick %d name=%s\n", f.ticks, params.Name)
}

// loadCount continues the ticks from the number on the disk in blixard.count, if there is one.
func (f *fake) loadCount(params testparams.Params) {
	if params.Count == "" {
		return
	}
	count, err := f.readCount(params)
	if err != nil {
		fmt.Printf("blixard-guest: error: disk %s: %v\n", params.Count, err)
	}
	fmt.Printf("blixard-guest: disk %s has counted to %d\n", params.Count, count)

	f.mu.Lock()
	defer f.mu.Unlock()
	f.ticks = count
}

func (f *fake) readCount(params testparams.Params) (int, error) {
	var count [8]byte
	_, err := f.drives[f.findDrive(params, params.Count)].ReadAt(count[:], 0)
	return int(binary.LittleEndian.Uint64(count[:])), err
}

// storeCount syncs the tick to the disk in blixard.count, which must have the one before.
func (f *fake) storeCount(params testparams.Params) error {
	if params.Count == "" {
		return nil
	}
	if stored, err := f.readCount(params); err != nil || stored != f.ticks-1 {
		return fmt.Errorf("it has %d before the tick %d (%v)", stored, f.ticks, err)
	}

	disk := f.drives[f.findDrive(params, params.Count)]
	if _, err := disk.WriteAt(binary.LittleEndian.AppendUint64(nil, uint64(f.ticks)), 0); err != nil {
		return err
	}
	return disk.Sync()
}

// powerOff ends cloud-hypervisor. Under Firecracker it returns, because the guest resets instead.
func (f *fake) powerOff() {
	if f.vendor == CloudHypervisor {
		f.writeEvent("vm", "shutdown")
		os.Exit(0)
	}
}
