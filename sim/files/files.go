// Package files runs the code that writes Blixard's own files on package strictfs, and crashes it at any operation.
//
// The simulated cluster assumes that a node's disk and the files of a copy keep their contracts. This package checks
// that the real ones do. A run has many trials. Packages stores and backups describe theirs, and the others have these steps:
//
//  1. A disk starts empty.
//  2. Processes follow each other. Each recovers what the last one has left, and works until it ends or is killed, often
//     still in its recovery. Some find a full disk, or syncs that fail. The power fails after about half of them.
//  3. A process without faults must succeed.
//  4. Synced data are damaged. The next process must report that, or lose nothing.
//
// What a process has recovered counts as acknowledged, because it acts on that.
package files

import (
	"encoding/binary"
	"math/rand/v2"

	"github.com/blixard/blixard/sim/files/backups"
	"github.com/blixard/blixard/sim/files/stores"
	"github.com/blixard/blixard/sim/files/strictfs"
	"github.com/blixard/blixard/sim/files/trials"
	"github.com/blixard/blixard/sim/seed/chance"
)

// The promises that the trials check.
const (
	Kept     = "files have all that was acknowledged, and only what was written"
	Recovers = "files are usable after any crash"
	Marked   = "the activity log has each region that has changed"
	Reported = "damage of a file loses nothing silently"
)

// Subject names the code that a trial runs.
type Subject string

const (
	// WAL is package core/bolt.
	WAL Subject = "wal"
	// BlockFiles is the file code of package blockserver, below a replica.Receiver.
	BlockFiles Subject = "blockfiles"
	// Storage is package storage, whose trials package stores describes.
	Storage Subject = "storage"
	// Repository is package rpc/backup, whose trials package backups describes.
	Repository Subject = "repository"
)

// Trials returns the number of trials for one seed, which then costs about as much as the seed of a cluster.
func (s Subject) Trials() int {
	return map[Subject]int{WAL: 150, BlockFiles: 500, Storage: 200, Repository: 18}[s]
}

// workload is the user of a subject, with the model of what the files must have.
type workload interface {
	// runProcess recovers the files, checks them and changes them. It returns the error that has ended the process.
	runProcess() error
	// checkDamage follows a process without faults, and a power cut.
	checkDamage()
}

// trial is the life of one disk.
type trial struct {
	*trials.Trial
	disk    *strictfs.Disk
	process *strictfs.Process // the newest
}

// RunTrial runs one trial, with all choices from random.
func (s Subject) RunTrial(random *rand.Rand, observer trials.Observer) {
	base := &trials.Trial{Observer: observer, Random: random}
	switch s {
	case Storage:
		stores.Run(base)
	case Repository:
		backups.Run(base)
	default:
		s.runProcesses(base)
	}
}

// runProcesses runs a trial with the steps at the head of this file.
func (s Subject) runProcesses(base *trials.Trial) {
	random := base.Random
	t := &trial{Trial: base, disk: strictfs.New(random)}
	t.Trace("a new disk")

	var work workload
	if s == WAL {
		work = newDatabase(t)
	} else {
		work = newMirror(t)
	}

	for range chance.Pick(random, 4, 10, 30) {
		t.run(s.drawFaults(random), work.runProcess)
		if random.IntN(2) == 0 {
			t.cutPower()
		}
	}

	t.run(strictfs.Faults{}, work.runProcess)
	t.cutPower()
	if !t.HasFailed {
		work.checkDamage()
	}
}

func (s Subject) drawFaults(random *rand.Rand) strictfs.Faults {
	drawRate := func() float64 { return chance.Pick(random, 0, 0, 0.03, 0.15) }
	faults := strictfs.Faults{
		KillAt:         1 + random.IntN(chance.Pick(random, 12, 25, 50, 100)),
		KillAfterError: 0.25,
		Full:           drawRate(),
		SyncFails:      drawRate(),
		HasNoHoles:     random.IntN(4) == 0,
	}
	if s != WAL { // the number of reads of a database is not repeatable: see mapping
		faults.ReadFails = drawRate() / 2
	}
	return faults
}

// run runs a process, which may fail only after a fault.
func (t *trial) run(faults strictfs.Faults, main func() error) {
	if t.HasFailed {
		return
	}
	t.Trace("a process starts")
	t.process = t.disk.Start(faults, t.Trace)
	err := main()

	for _, fault := range t.process.Errors {
		t.CountEvent(fault)
	}
	if t.process.IsKilled {
		t.CountEvent("FileUserKilled")
	} else if err != nil && len(t.process.Errors) == 0 {
		t.Failf(Recovers, "a process fails without a fault: %v", err)
	}
	t.process.IsKilled = true // its locks end
}

// outcome returns the result of a call as others see it: a killed process reports no success.
func (t *trial) outcome(err error) error {
	if t.process.IsKilled {
		return strictfs.ErrKilled
	}
	return err
}

func (t *trial) cutPower() {
	t.Trace("the power fails")
	t.CountEvent("FilePowerCut")
	t.disk.CutPower()
}

// withDamage runs a process while a file has other content, or none for nil.
func (t *trial) withDamage(what, path string, damaged []byte, main func() error) {
	t.Trace("damage of " + path + ": " + what)
	t.CountEvent("FileDamaged")

	intact := t.disk.Content(path)
	t.disk.SetContent(path, damaged)
	t.run(strictfs.Faults{}, main)
	t.disk.SetContent(path, intact)
}

// flipBit returns the content of a file with one wrong bit in a range.
func (t *trial) flipBit(path string, offset, length int) []byte {
	content := t.disk.Content(path)
	content[offset+t.Random.IntN(length)] ^= 1 << t.Random.IntN(8)
	return content
}

func (t *trial) drawBytes(length int) []byte {
	data := make([]byte, 0, length+8)
	for len(data) < length {
		data = binary.LittleEndian.AppendUint64(data, t.Random.Uint64())
	}
	return data[:length]
}

const sectorBytes = strictfs.SectorBytes

func sectorAt(content []byte, i int) []byte { return content[i*sectorBytes:][:sectorBytes] }
