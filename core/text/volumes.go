package text

import (
	"regexp"
	"strings"
)

// ownVolumeNames match VM.DISK.UID. Both VM and DISK may contain dots, so only these forms can be divided.
var ownVolumeNames = []*regexp.Regexp{
	regexp.MustCompile(`^([\w-]+)\.([A-Za-z][\w-]*(?:\.img)?)\.\d+-\d+$`),
	regexp.MustCompile(`^([\w.-]+)\.(writable-layer|directory)\.\d+-\d+$`),
}

// VolumeName returns the name of a volume for people, which is VM/DISK for an own disk of a VM. Any other string
// is returned unchanged. Requests accept both names.
func VolumeName(name string) string {
	if strings.Count(name, ".") < 2 {
		return name
	}
	for _, form := range ownVolumeNames {
		if parts := form.FindStringSubmatch(name); parts != nil {
			return parts[1] + "/" + parts[2]
		}
	}
	return name
}

// withVolumeNames applies VolumeName to an argument, which may be a list.
func withVolumeNames(argument string) string {
	if !strings.Contains(argument, ".") {
		return argument
	}

	words := strings.Split(argument, " ")
	for i, word := range words {
		name := strings.TrimRight(word, ",:;")
		words[i] = VolumeName(name) + word[len(name):]
	}
	return strings.Join(words, " ")
}
