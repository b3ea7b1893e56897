//go:build !linux

package durable

import "os"

func lockDraft(*os.File) {}

func unlockDraft(*os.File) {}

func mayHaveWriter(*os.File) bool { return true }
