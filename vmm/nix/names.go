package nix

import (
	"strings"

	"github.com/blixard/blixard/nixflake/nixstore"
)

const (
	maxNameLen = 200

	alphanumerics = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
	// nix32 are the digits of Nix's own base 32.
	nix32 = "0123456789abcdfghijklmnpqrsvwxyz"
)

// isSafeName reports whether s is safe as a file name and in an attribute path.
func isSafeName(s string) bool {
	if s == "" || len(s) > maxNameLen {
		return false
	}
	if s[0] == '.' || s[0] == '-' {
		return false
	}
	return consistsOf(s, alphanumerics+"-_.")
}

// isStorePath reports whether s has the form of a Nix store path, in any store directory.
func isStorePath(s string) bool { return nixstore.IsPath(s) }

// consistsOf reports whether s has only the allowed ASCII characters.
func consistsOf(s, allowed string) bool {
	for i := range len(s) {
		if strings.IndexByte(allowed, s[i]) < 0 {
			return false
		}
	}
	return true
}

// nixBase32 encodes a hash as Nix does: the hash is a little-endian number, whose highest digit comes first.
func nixBase32(hash []byte) string {
	const digitBits = 5

	var text strings.Builder
	for digit := (len(hash)*8 - 1) / digitBits; digit >= 0; digit-- {
		index := digit * digitBits / 8
		shift := digit * digitBits % 8

		// A digit may continue in the next byte.
		value := hash[index] >> shift
		if index+1 < len(hash) {
			value |= hash[index+1] << (8 - shift)
		}
		text.WriteByte(nix32[value%(1<<digitBits)])
	}
	return text.String()
}
