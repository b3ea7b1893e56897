package qemu

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
)

// Linux boots in the two ends of its memory. The kernel and its first objects are at the bottom, and the descriptors of
// all pages are at the top. A template has only those ends:
//
//	│ bottom │ gap │ middle                                 │ top │
//	  file           anonymous: programs and their cache      file
//
// QEMU can't discard the pages of a private mapping of a file, and has no huge pages for them. The middle has neither limit.
// QEMU joins the blocks as NUMA nodes, which microvm does not describe to its guest. So the guest has one flat memory.
//
// A migration matches the blocks by name and size. A VM that could start from a template therefore has them after
// a boot too, all anonymous, and can arrive from either kind of start.
//
// virtio-mem above a small template does not work as well. Its memory is a multiple of 64 pages, so a live move can
// corrupt an emulated guest (see memoryKiB), and the guest's kernel sizes its limits for the small memory of its boot.

// The names of the blocks.
const (
	bottomBlock = "ram-bottom"
	gapBlock    = "ram-gap"
	middleBlock = "ram-middle"
	topBlock    = "ram-top"
)

const (
	// maxTemplateMiB limits the memory of a VM with a template, whose state has a record for each page of the middle.
	maxTemplateMiB = 6 << 10
	// oddKiB keeps a size from being a multiple of 64 pages.
	oddKiB = 8
	// gapKiB does that for the blocks, and is also the alignment of their borders. QEMU stops a device for good if one of its
	// rings crosses a border. Linux aligns the rings of a queue to their total size, rounded up to a power of two: at most 32 KiB.
	gapKiB = 128
)

// memoryKiB returns the size of the guest's memory, with two extra pages under emulation.
//
// The pages avoid a bug in QEMU before 9.0. A migration loses writes of an emulated CPU if a block of
// memory is a multiple of 64 pages. See the commit "physmem: Fix migration dirty bitmap coherency
// with TCG memory access".
func (m Machine) memoryKiB(b driver.Boot) uint64 {
	if m.KVM {
		return b.MemoryMiB << 10
	}
	return b.MemoryMiB<<10 + oddKiB
}

// memoryArg returns the size option for the guest's memory.
func (m Machine) memoryArg(b driver.Boot) string { return fmt.Sprintf("size=%dK", m.memoryKiB(b)) }

// hasMemoryBlocks reports whether the machine of a boot is one that templates have.
func hasMemoryBlocks(b driver.Boot) bool {
	hasPlainDevices := !b.Q35 && len(b.Shares) == 0 && len(b.Devices) == 0
	return b.Program && hasPlainDevices && b.MemoryMiB <= maxTemplateMiB
}

// templateEnds returns the sizes of the two ends of a memory. A page that a boot changes in the middle is only not shared.
func templateEnds(memoryMiB uint64) (bottomMiB, topMiB uint64) {
	const (
		mostBottomMiB = 128
		hugePageMiB   = 2
	)
	topMiB = min(memoryMiB/64+20, memoryMiB/4) // a descriptor is a 64th of its page, and the initrd is there too
	bottomMiB = min(mostBottomMiB, memoryMiB-topMiB-1)
	return bottomMiB - bottomMiB%hugePageMiB, topMiB
}

// TemplateBytes returns how much of a guest's memory is that of its template.
func TemplateBytes(memoryMiB uint64) uint64 {
	bottomMiB, topMiB := templateEnds(memoryMiB)
	return (bottomMiB + topMiB) << 20
}

// memoryBlock is one backend of the guest's memory.
type memoryBlock struct {
	name string
	kib  uint64
}

// memoryBlocks returns the blocks of a boot in the order of their addresses, or nil if its memory is not divided.
// No size is a multiple of 64 pages, and the gap aligns the huge pages of the guest with those of the host.
func (m Machine) memoryBlocks(b driver.Boot) []memoryBlock {
	if !hasMemoryBlocks(b) {
		return nil
	}

	bottomMiB, topMiB := templateEnds(b.MemoryMiB)
	middleKiB := (b.MemoryMiB-bottomMiB-topMiB)<<10 - gapKiB
	return []memoryBlock{
		{bottomBlock, bottomMiB<<10 - gapKiB},
		{gapBlock, gapKiB},
		{middleBlock, middleKiB},
		{topBlock, m.memoryKiB(b) - bottomMiB<<10 - middleKiB},
	}
}

// memoryBlockArgs returns the arguments for the blocks of a boot. files has the options of those that map a file, by name.
func (m Machine) memoryBlockArgs(b driver.Boot, files map[string]string) (args []string) {
	for _, block := range m.memoryBlocks(b) {
		backend := "memory-backend-ram"
		if options, isFile := files[block.name]; isFile {
			backend = "memory-backend-file," + options
		}
		args = append(args,
			"-object", fmt.Sprintf("%s,id=%s,size=%dK", backend, block.name, block.kib),
			"-numa", "node,memdev="+block.name)
	}
	return args
}

// mapFD returns the options of a block that maps a descriptor.
func mapFD(fd int, options string) string { return "mem-path=" + pathOfFD(fd) + "," + options }

func pathOfFD(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }

// templateMemoryArgs maps the two parts of a template, which the guest's writes must not reach.
func (m Machine) templateMemoryArgs(b driver.Boot) []string {
	bottom := "share=off"
	top := "share=off"
	if !m.SealsTemplates() { // both descriptors are then of the whole file
		bottom += ",readonly=on,rom=off"
		top = fmt.Sprintf("%s,offset=%d", bottom, topOffset(b))
	}

	return m.memoryBlockArgs(b, map[string]string{
		bottomBlock: mapFD(shim.InheritedFD, bottom),
		topBlock:    mapFD(shim.InheritedFD+1, top),
	})
}

// topOffset returns where the top begins in the file of a template.
func topOffset(b driver.Boot) int64 {
	bottomMiB, _ := templateEnds(b.MemoryMiB)
	return int64(bottomMiB << 20)
}

// withoutDiscardErrors removes from QEMU's output its complaints about free pages in the ends of a template. They are
// expected, and would hide the cause of an exit.
func withoutDiscardErrors(log string) string {
	var kept strings.Builder
	for line := range strings.Lines(log) {
		if !strings.Contains(line, "ram_block_discard_range: ") {
			kept.WriteString(line)
		}
	}
	return kept.String()
}
