package vmspec

import (
	"strings"
	"unicode"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// ValidateName checks the name of a VM, a volume, a network or a snapshot. The characters are those of Docker.
func ValidateName(name string) *logv1.Error {
	if !isResourceName(name) {
		return text.Invalid("name", text.NameInvalid, name)
	}
	// Requests must not reach the disk of a VM by the name of its volume.
	if IsOwnVolumeName(name) {
		return text.Invalid("name", text.NameReserved, name)
	}
	return nil
}

func isResourceName(name string) bool {
	return isToken(name, MaxName, labelRune) && !startsWithAny(name, "-._") && !strings.Contains(name, "/")
}

// IsOwnVolumeName reports whether a name has the form VM.DISK.UID, as that of a volume which holds a VM's disk.
func IsOwnVolumeName(name string) bool {
	lastPart := name[strings.LastIndexByte(name, '.')+1:]
	return strings.Count(name, ".") >= 2 && isUID(lastPart)
}

func isUID(s string) bool {
	uidRune := func(r rune) bool { return digitRune(r) || r == '-' }
	return strings.Contains(s, "-") && consistsOf(s, uidRune)
}

// isNixosHostName reports whether NixOS accepts the valid name of a VM as networking.hostName.
func isNixosHostName(name string) bool {
	return consistsOf(name, wordRune) && strings.TrimRight(name, "-_") == name
}

// ValidateDNSLabel checks the name of a node, a user or a kind of device. These names are
// also in certificates, so they are DNS labels in lower case.
func ValidateDNSLabel(name string) *logv1.Error {
	hasOuterDash := strings.HasPrefix(name, "-") || strings.HasSuffix(name, "-")
	if !isToken(name, MaxName, nameRune) || hasOuterDash {
		return text.Invalid("name", text.DNSLabelInvalid, name)
	}
	return nil
}

// digestLen is the length of a SHA-256 in hexadecimal.
const digestLen = 64

// ValidateDigest checks the name of an artifact.
func ValidateDigest(field, digest string) *logv1.Error {
	if len(digest) != digestLen {
		return text.Invalid(field, text.DigestInvalid, digest)
	}
	for _, r := range digest {
		if !hexRune(r) {
			return text.Invalid(field, text.DigestInvalid, digest)
		}
	}
	return nil
}

// isToken reports whether s has from 1 to maxBytes bytes, and only good runes.
func isToken(s string, maxBytes int, good func(rune) bool) bool {
	return s != "" && len(s) <= maxBytes && consistsOf(s, good)
}

// consistsOf reports whether s is valid UTF-8 and has only good runes.
func consistsOf(s string, good func(rune) bool) bool {
	for _, r := range s {
		if !good(r) || r == unicode.ReplacementChar {
			return false
		}
	}
	return true
}

// startsWithAny reports whether s begins with one of some ASCII characters.
func startsWithAny(s, characters string) bool {
	return s != "" && strings.IndexByte(characters, s[0]) >= 0
}

// The classes of characters in names.
func digitRune(r rune) bool { return '0' <= r && r <= '9' }
func lowerRune(r rune) bool { return 'a' <= r && r <= 'z' }
func upperRune(r rune) bool { return 'A' <= r && r <= 'Z' }
func hexRune(r rune) bool   { return digitRune(r) || ('a' <= r && r <= 'f') }
func nameRune(r rune) bool  { return lowerRune(r) || digitRune(r) || r == '-' }
func wordRune(r rune) bool  { return nameRune(r) || upperRune(r) || r == '_' }
func labelRune(r rune) bool { return wordRune(r) || r == '.' || r == '/' }
func pathRune(r rune) bool  { return labelRune(r) || r == '+' || r == '@' }

// The classes of characters in other text. Only the last one has more than ASCII.
func visibleRune(r rune) bool    { return ' ' < r && r <= '~' }
func printableRune(r rune) bool  { return ' ' <= r && r <= '~' }
func nonControlRune(r rune) bool { return ' ' <= r }
