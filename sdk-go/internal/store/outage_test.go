package store

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"
)

func TestC15_AnOutageLogsEachKindOfCauseOnce(t *testing.T) {
	var log strings.Builder
	outage := outageLog{logger: slog.New(slog.NewTextHandler(&log, nil))}
	m := new(member)
	for port, cause := range []string{"refused", "timeout", "x509: expired", "refused", "x509: expired"} {
		outage.failed(m, []*member{m}, time.Now().Add(-loggedAfter), fmt.Errorf("%s port=%d", cause, port))
	}
	if text := log.String(); strings.Count(text, "\n") != 2 || !strings.Contains(text, "x509") {
		t.Fatalf("got %s, want the first cause and the certificate", text)
	}
}
