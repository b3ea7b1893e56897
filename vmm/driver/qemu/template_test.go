package qemu

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/network"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/templates"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestTemplateNameHasMachineAndNothingOfVM(t *testing.T) {
	m := Machine{Program: filepath.Join(t.TempDir(), "qemu"), Version: "7.2", TSCKHz: 2_000_000}
	os.WriteFile(m.Program, nil, 0o700)
	b := driver.Boot{VCPUs: 1, MemoryMiB: 128, Image: &blixardv1.BootImage{}, Disks: make([]storage.Disk, 1), NICs: make([]network.NIC, 1)}
	name := func() string {
		r, ok := m.TemplateFor(b, nil)
		if !ok {
			t.Fatal("no template")
		}
		return r.Name
	}
	first := name()
	b.Name = "web"
	b.Instance.UID = "1-2"
	b.Token = "token"
	b.Kernel = "/kernel"
	b.Dir.Run = "/run"
	m.TSCKHz = 2_000_010
	b.Disks[0] = storage.Disk{Name: "root", Path: "/image", ReadOnly: true, Bytes: 512}
	b.NICs[0].MAC = "02:01:02:03:04:05"
	if name() != first {
		t.Error("another VM has another template")
	}
	for what, change := range map[string]func(){
		"kernel":    func() { b.Image.Kernel = &blixardv1.ImageRef{Digest: "k"} },
		"initrd":    func() { b.Image.Initrd = &blixardv1.ImageRef{Digest: "i"} },
		"version":   func() { m.Version = "7.2.1" },
		"program":   func() { os.WriteFile(m.Program, []byte("new"), 0o700) },
		"KVM":       func() { m.KVM = true },
		"vCPUs":     func() { b.VCPUs++ },
		"memory":    func() { b.MemoryMiB++ },
		"disk":      func() { b.Disks = append(b.Disks, storage.Disk{}) },
		"interface": func() { b.NICs = append(b.NICs, network.NIC{}) },
		"tap":       func() { b.NICs[0].Tap = "tap7" },
		"project":   func() { b.Assignment = &logv1.Assignment{Project: "shop"} },
		"MTU":       func() { b.NICs[0].GuestConfig.Network = "default" },
	} {
		before := name()
		change()
		if name() == before {
			t.Errorf("the name does not depend on the %s", what)
		}
	}
}

func TestHostileBalloonCannotChangeTemplate(t *testing.T) {
	testtier.SkipIfQuick(t, "QEMU")
	program, version, err := driver.FindProgram(t.Context(), "qemu-system-x86_64")
	if err != nil {
		t.Skip(err)
	}
	log := slog.New(slog.DiscardHandler)
	m := Machine{Program: program, Version: version}
	b := driver.Boot{VCPUs: 1, MemoryMiB: 16, Program: true}
	const (
		victimInBottom = 3 << 20
		victimInTop    = 13 << 20
	)
	content := bytes.Repeat([]byte{0xaa}, 10<<20)
	isIntact := func(path string) bool {
		now, _ := os.ReadFile(path)
		return bytes.Equal(now, content)
	}

	plain := []shim.File{{Path: filepath.Join(t.TempDir(), "bottom")}, {Path: filepath.Join(t.TempDir(), "top")}}
	for _, file := range plain {
		os.WriteFile(file.Path, content, 0o600)
	}
	unprotected := Machine{Version: "7.2"}.templateMemoryArgs(b)
	inflateBalloon(t, program, plain, unprotected, victimInBottom)
	inflateBalloon(t, program, plain, unprotected, victimInTop)
	if isIntact(plain[0].Path) || isIntact(plain[1].Path) {
		t.Fatal("the attack has not changed an unprotected file, so this test proves nothing")
	}

	recipe, _ := m.TemplateFor(b, nil)
	recipe.Boot = func(_ context.Context, memory templates.Parts) ([]byte, error) {
		_, bottomErr := memory[0].Write(content)
		_, topErr := memory[1].Write(content)
		return nil, errors.Join(bottomErr, topErr)
	}
	store := templates.NewStore(t.TempDir()+"/templates", log)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { store.Run(t.Context(), func() map[string]bool { return nil }) })
	var open *templates.Template
	for end := time.Now().Add(2 * time.Minute); open == nil; time.Sleep(10 * time.Millisecond) {
		if open = store.Open(t.Context(), recipe); time.Now().After(end) {
			t.Fatal("the template was not created")
		}
	}
	defer open.Close()
	for i, victim := range []int{victimInBottom, victimInTop} {
		path := open.Memory[i].Path
		before, _ := os.ReadFile(path)
		inflateBalloon(t, program, open.Memory, m.templateMemoryArgs(b), victim)
		if after, _ := os.ReadFile(path); len(after) == 0 || !bytes.Equal(before, after) {
			t.Errorf("a balloon has changed part %d of the template under QEMU %s", i, version)
		}
	}
}

// Under emulation, QEMU before 9.0 corrupts a guest in a live move if any block is a multiple of 64 pages.
func TestMemoryBlocksHaveTheWholeMemoryAndOddSizes(t *testing.T) {
	for _, m := range []Machine{{KVM: true}, {KVM: false}} {
		for mib := uint64(16); mib <= maxTemplateMiB; mib++ {
			b := driver.Boot{MemoryMiB: mib, Program: true}

			var offsetKiB uint64
			for _, block := range m.memoryBlocks(b) {
				isMisaligned := block.name == middleBlock && offsetKiB%2048 != 0
				if block.kib<<10%dirtyBugMultiple == 0 || block.kib > mib<<10 || isMisaligned {
					t.Fatalf("%d MiB have the blocks %v", mib, m.memoryBlocks(b))
				}
				offsetKiB += block.kib
			}
			if offsetKiB != m.memoryKiB(b) {
				t.Fatalf("the blocks of %d MiB have %d KiB", mib, offsetKiB)
			}
		}
	}
}

// Linux allocates the rings of a queue of 1,024 entries as 32 KiB, aligned to that size. QEMU maps a ring within one block.
func TestNoVirtqueueCrossesTwoMemoryBlocks(t *testing.T) {
	for mib := uint64(16); mib <= maxTemplateMiB; mib++ {
		var offsetKiB uint64
		for _, block := range (Machine{}).memoryBlocks(driver.Boot{MemoryMiB: mib, Program: true}) {
			if offsetKiB%32 != 0 {
				t.Fatalf("with %d MiB, %s begins at %d KiB", mib, block.name, offsetKiB)
			}
			offsetKiB += block.kib
		}
	}
}

// inflateBalloon plays a driver that gives away a page that is in use. QEMU's test protocol reads and writes
// the guest's memory. For the registers, see Virtio 1.2, section 4.2.4.
func inflateBalloon(t *testing.T, program string, memory []shim.File, args []string, victim int) {
	cmd := exec.Command(program, slices.Concat(args, strings.Fields(
		"-M microvm -m size=16392K -accel tcg -S -nodefaults -display none -qtest stdio -qtest-log none -device virtio-balloon-device,bus=virtio-mmio-bus.0"))...)
	cmd.ExtraFiles = make([]*os.File, shim.InheritedFD-3)
	for _, part := range memory {
		f, err := os.Open(part.Path)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		cmd.ExtraFiles = append(cmd.ExtraFiles, f)
	}
	cmd.Stderr = t.Output()
	in, _ := cmd.StdinPipe()
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer cmd.Process.Kill()
	lines := bufio.NewScanner(out)
	send := func(words ...any) string {
		fmt.Fprintln(in, words...)
		if !lines.Scan() || !strings.HasPrefix(lines.Text(), "OK") {
			t.Fatalf("%v: %q", words, lines.Text())
		}
		return lines.Text()
	}
	const (
		device = 0xfeb00000
		queue  = 0x200000
		list   = 0x210000
	)
	send("memset", queue, 8192, 0)
	for _, write := range [][2]int{
		{device + 0x28, 4096}, {device + 0x38, 8}, {device + 0x3c, 4096}, {device + 0x40, queue >> 12}, {device + 0x70, 7}, // a queue of 8 entries
		{list, victim >> 12}, {queue, list}, {queue + 8, 4}, {queue + 8*16, 1 << 16}, // one request with one page
		{device + 0x50, 0},
	} {
		send("writel", write[0], write[1])
	}
	for tries := 0; !strings.HasSuffix(send("readw", queue+4096+2), "1"); tries++ {
		if tries > 10000 {
			t.Fatal("QEMU has not taken the request")
		}
	}
}
