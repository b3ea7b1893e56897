//go:build !linux

package durable

import (
	"errors"
	"io/fs"
	"os"
)

// Other systems run only the client library, which stores credentials.

const (
	fileFlags = 0
	dirFlags  = 0
)

func openNameless(string, fs.FileMode) *os.File { return nil }

func linkNameless(*os.File, string) error { return errors.ErrUnsupported }
