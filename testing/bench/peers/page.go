package main

import (
	"bytes"
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"runtime/debug"
	"strings"
	"text/template"
	"time"
)

//go:embed page.md.in
var pageSource string

var versionPattern = regexp.MustCompile(`\d+\.\d+\.\d+(-(rc|alpha|beta)[.\d]*)?`)

type page struct {
	Facts  []fact
	Tables []table

	Duration, WarmUp, JVMWarmUp, Timeout time.Duration
	RoundTrip, IdleRoundTrip             time.Duration
	Keys, ValueBytes, ClientsPerMember   int
	IsShort, FollowersOnly               bool
}

type fact struct{ Name, Value string }

type table struct {
	Title string
	Rate  int
	Rows  []result
}

// newPage collects the settings and versions, so that a missing program fails before the first measurement.
func newPage(systems []system, workloads []workload) (*page, error) {
	p := &page{
		Facts:            []fact{{"date", time.Now().UTC().Format(time.DateOnly)}},
		Duration:         *duration,
		WarmUp:           *warmUp,
		JVMWarmUp:        *jvmWarmUp,
		Timeout:          requestTimeout,
		RoundTrip:        *roundTrip,
		Keys:             keys,
		ValueBytes:       valueBytes,
		ClientsPerMember: clientsPerMember,
		IsShort:          *duration < fullDuration,
		FollowersOnly:    *followersOnly,
	}
	for _, load := range workloads {
		p.Tables = append(p.Tables, table{Title: load.title, Rate: load.rate})
	}

	var failure error
	firstLine := func(command ...string) string {
		output, err := exec.Command(command[0], command[1:]...).Output()
		if err != nil && failure == nil {
			failure = fmt.Errorf("a command failed, check its paths command=%q: %w", command, err)
		}
		line, _, _ := strings.Cut(string(output), "\n")
		return line
	}

	for _, system := range systems {
		version := versionPattern.FindString(firstLine(system.versionCommand...))
		if system.build != "" {
			version += ", " + system.build
		}
		if system.runtimeCommand != nil {
			version += " on " + firstLine(system.runtimeCommand...)
		}
		client := fmt.Sprintf("; client `%s` %s", system.clientModule, moduleVersion(system.clientModule))
		p.Facts = append(p.Facts, fact{system.name, version + client})
	}

	model := firstLine("sed", "-n", `s/^model name\s*: //p`, "/proc/cpuinfo")
	fileSystem := firstLine("findmnt", "--noheadings", "--output", "FSTYPE", "--target", *dataDir)
	p.Facts = append(p.Facts,
		fact{"processors", fmt.Sprintf("%d × %s", runtime.NumCPU(), model)},
		fact{"system", firstLine("uname", "-sr") + ", data on " + fileSystem},
	)
	return p, failure
}

func moduleVersion(path string) string {
	if build, found := debug.ReadBuildInfo(); found {
		for _, module := range build.Deps {
			if module.Path == path {
				return module.Version
			}
		}
	}
	return "of unknown version"
}

// add appends the results of a system, which are in the order of the workloads.
func (p *page) add(results []result) {
	for index, row := range results {
		p.Tables[index].Rows = append(p.Tables[index].Rows, row)
	}
}

// write prints the tables, and writes the whole page if --out is set.
func (p *page) write() error {
	functions := template.FuncMap{"millis": millis, "grouped": grouped}
	layout := template.Must(template.New("page").Funcs(functions).Parse(pageSource))
	if err := layout.ExecuteTemplate(os.Stdout, "tables", p); err != nil || *pagePath == "" {
		return err
	}

	var text bytes.Buffer
	if err := layout.Execute(&text, p); err != nil {
		return err
	}
	return os.WriteFile(*pagePath, text.Bytes(), 0o644)
}

func millis(latency time.Duration) string {
	if latency == failed {
		return "failed"
	}
	return fmt.Sprintf("%.2f ms", float64(latency)/float64(time.Millisecond))
}

// grouped formats a whole number with commas between the thousands.
func grouped(number any) string {
	const groupDigits = 3
	text := fmt.Sprint(number)
	for end := len(text) - groupDigits; end > 0; end -= groupDigits {
		text = text[:end] + "," + text[end:]
	}
	return text
}
