// Package sheet writes and reads the recovery sheet: the text with which new machines find and open the backups of a cluster.
//
// People print the sheet, keep it in a password manager, and correct it when the repository has moved. So it is plain text:
//
//	# a comment
//	name: value
//	name:
//	    a value of
//	    several lines
//
// The sheet has only the way into the repository. The CA and secrets.key are in the backups, so their changes leave it valid.
package sheet

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// MaxBytes is the size of the largest sheet.
const MaxBytes = 256 << 10

const title = "# Blixard recovery sheet"

const introduction = title + `
#
# This sheet opens all data and secrets of the cluster, and nobody can read the backups without it.
# Keep it secret, and away from the machines of the cluster.
#
# If all machines are lost, install Blixard and restic on a new one, and run there:
#
#     blixard cluster restore recovery-sheet.txt
#
# That replaces the old cluster. For a fire drill beside it, add --trial.
# If the repository has moved or has other keys by then, first correct the lines below.

`

const withoutBlixard = `
# The backups are a repository of restic (https://restic.net), so you can read them without Blixard:
#
#     restic --repo TARGET snapshots
#     restic --repo TARGET restore ID --target DIRECTORY
#
# restic asks for the password. For s3:, it needs the keys in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. For sftp:, ssh needs
# the private key, without the spaces before its lines. A disk is stored in numbered pieces of 512 KiB, and those that
# are missing are zeros. Blixard's docs/spec/backup.md has the commands that join them.
`

// field is one named value of a sheet.
type field struct {
	name       string
	value      *string
	isRequired bool
}

// fieldsOf returns the fields of a sheet in their order. It gives the sheet credentials if it has none.
func fieldsOf(sheet *blixardv1.RecoverySheet) []field {
	if sheet.Credentials == nil {
		sheet.Credentials = &blixardv1.BackupCredentials{}
	}

	credentials := sheet.Credentials
	return []field{
		{name: "cluster", value: &sheet.ClusterId, isRequired: true},
		{name: "target", value: &sheet.Target, isRequired: true},
		{name: "server", value: &sheet.Server},
		{name: "password", value: &credentials.Password, isRequired: true},
		{name: "s3-access-key-id", value: &credentials.S3AccessKeyId},
		{name: "s3-secret-access-key", value: &credentials.S3SecretAccessKey},
		{name: "s3-region", value: &credentials.S3Region},
		{name: "rest-user", value: &credentials.RestUser},
		{name: "rest-password", value: &credentials.RestPassword},
		{name: "ssh-private-key", value: &credentials.SshPrivateKey},
		{name: "ssh-known-hosts", value: &credentials.SshKnownHosts},
		{name: "ca-certificates", value: &credentials.CaCertificates},
	}
}

// Format returns the text of a sheet. Parse returns exactly the same values.
func Format(sheet *blixardv1.RecoverySheet) []byte {
	text := []byte(introduction)
	for _, f := range fieldsOf(proto.CloneOf(sheet)) {
		if *f.value != "" {
			text = fmt.Appendf(text, "%s:%s\n", f.name, formatValue(*f.value))
		}
	}
	return append(text, withoutBlixard...)
}

// formatValue returns the text after the colon of a field.
func formatValue(value string) string {
	if !needsQuotes(value) {
		return " " + value
	}

	const nextLine = "\n    "
	body, endsLine := strings.CutSuffix(value, "\n")
	lines := strings.Split(body, "\n")
	if endsLine && !slices.ContainsFunc(lines, needsQuotes) {
		return nextLine + strings.Join(lines, nextLine)
	}
	return " " + strconv.Quote(value)
}

// needsQuotes reports whether a reader or an editor could lose a part of a text.
func needsQuotes(text string) bool {
	if text == "" || text != strings.TrimSpace(text) {
		return true
	}
	isInvisible := func(r rune) bool { return !strconv.IsPrint(r) }
	return text[0] == '"' || strings.ContainsFunc(text, isInvisible)
}

// Is reports whether the beginning of a file is that of a sheet. A sheet that was typed from paper may lack the comments.
func Is(head []byte) bool {
	head = bytes.TrimLeft(head, byteOrderMark+" \t\r\n")
	return bytes.HasPrefix(head, []byte(title)) || bytes.HasPrefix(head, []byte("cluster:"))
}

// The lines by which IsIn recognises a sheet, also in the JSON or YAML of 'backup sheet - -o FORMAT'.
var (
	titleLine    = regexp.MustCompile(`(?m)^\W*` + title)
	clusterLine  = regexp.MustCompile(`(?m)^\W*cluster(_id|Id)?"?:\W*[0-9a-f]{32}\b`)
	targetLine   = regexp.MustCompile(`(?m)^\W*target"?:`)
	passwordLine = regexp.MustCompile(`(?m)^\W*password"?:`)
)

// IsIn reports whether a text contains a sheet with its password, even one that a user has edited or pasted into notes.
// Unlike Is, it is meant for any file, so the lines cluster and password of some other YAML don't suffice.
func IsIn(text []byte) bool {
	if !bytes.Contains(text, []byte("password")) || !passwordLine.Match(text) {
		return false
	}
	return titleLine.Match(text) || (clusterLine.Match(text) && targetLine.Match(text))
}

// byteOrderMark is what some editors add to a file.
const byteOrderMark = "\ufeff"

// Parse reads a sheet. An error names a line or a field, and never quotes the text, which has passwords.
func Parse(text []byte) (*blixardv1.RecoverySheet, error) {
	if len(text) > MaxBytes {
		return nil, fmt.Errorf("the sheet has more than %d bytes", MaxBytes)
	}

	sheet := &blixardv1.RecoverySheet{}
	p := parser{fields: fieldsOf(sheet)}
	for i, line := range strings.Split(strings.TrimPrefix(string(text), byteOrderMark), "\n") {
		if err := p.readLine(line); err != nil {
			return nil, fmt.Errorf("line %d of the sheet: %w", i+1, err)
		}
	}

	for _, f := range p.fields {
		if f.isRequired && *f.value == "" {
			return nil, fmt.Errorf("the sheet has no %s", f.name)
		}
	}
	return sheet, nil
}

type parser struct {
	fields []field
	block  *string // the value that indented lines continue, or nil
}

func (p *parser) readLine(line string) error {
	content := strings.TrimSpace(line)
	if content == "" {
		return nil
	}
	isIndented := !strings.HasPrefix(line, content)
	if isIndented && p.block != nil {
		*p.block += content + "\n"
		return nil
	}
	p.block = nil
	if content[0] == '#' {
		return nil
	}

	name, value, _ := strings.Cut(content, ":")
	i := slices.IndexFunc(p.fields, func(f field) bool { return f.name == name })
	if i < 0 {
		return errors.New("the line does not begin with a known name and a colon")
	}
	return p.setField(p.fields[i], strings.TrimSpace(value))
}

func (p *parser) setField(f field, value string) error {
	switch {
	case *f.value != "":
		return fmt.Errorf("the %s is given twice", f.name)
	case value == "":
		p.block = f.value
	case value[0] == '"':
		unquoted, err := strconv.Unquote(value)
		if err != nil {
			return fmt.Errorf("the %s is not quoted correctly", f.name)
		}
		*f.value = unquoted
	default:
		*f.value = value
	}
	return nil
}
