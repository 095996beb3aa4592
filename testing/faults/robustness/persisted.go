package main

import (
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/tests/v3/robustness/model"
)

// committedLog is the content of the members' logs.
type committedLog struct {
	// requests is etcd's list of persisted requests.
	requests []model.EtcdRequest
	// snapshots counts the snapshots that members have installed.
	snapshots int
}

// readCommitted runs folkmoot-committed on the data of the stopped members, and saves its output.
func readCommitted(program string, dataDirs []string) (committedLog, error) {
	command := exec.Command(program, dataDirs...)
	command.Stderr = os.Stderr
	output, err := command.Output()
	if err != nil {
		return committedLog{}, fmt.Errorf("cannot read the members' logs: %w", err)
	}
	if err := os.WriteFile(commandsFile, output, 0o644); err != nil {
		return committedLog{}, err
	}

	var log committedLog
	for line := range strings.Lines(string(output)) {
		if err := log.add(strings.TrimSuffix(line, "\n")); err != nil {
			return committedLog{}, fmt.Errorf("cannot convert a command: %w line=%q", err, line)
		}
	}
	return log, nil
}

func (l *committedLog) add(line string) error {
	kind, text, _ := strings.Cut(line, " ")
	switch kind {
	case "snapshots":
		count, err := strconv.Atoi(text)
		l.snapshots = count
		return err
	case "MemberPublish", "MemberDisk", "ClusterVersion", "EntryFormat":
		// These commands change no key and no lease.
		return nil
	}

	body, err := hex.DecodeString(text)
	if err != nil {
		return err
	}
	request, err := toRequest(kind, body)
	l.requests = append(l.requests, request)
	return err
}

// toRequest converts a command, whose body is the client's message.
func toRequest(kind string, body []byte) (model.EtcdRequest, error) {
	switch kind {
	case "Put":
		var put pb.PutRequest
		err := proto.Unmarshal(body, &put)
		return asTxn(toPut(&put)), err
	case "DeleteRange":
		var deletion pb.DeleteRangeRequest
		err := proto.Unmarshal(body, &deletion)
		return asTxn(toDelete(&deletion)), err
	case "Txn":
		var txn pb.TxnRequest
		if err := proto.Unmarshal(body, &txn); err != nil {
			return model.EtcdRequest{}, err
		}
		return toTxn(&txn)
	case "Compact":
		var compaction pb.CompactionRequest
		err := proto.Unmarshal(body, &compaction)
		request := &model.CompactRequest{Revision: compaction.Revision}
		return model.EtcdRequest{Type: model.Compact, Compact: request}, err
	case "LeaseGrant":
		var grant pb.LeaseGrantRequest
		err := proto.Unmarshal(body, &grant)
		request := &model.LeaseGrantRequest{LeaseID: grant.ID}
		return model.EtcdRequest{Type: model.LeaseGrant, LeaseGrant: request}, err
	case "LeaseRevoke":
		var revocation pb.LeaseRevokeRequest
		err := proto.Unmarshal(body, &revocation)
		request := &model.LeaseRevokeRequest{LeaseID: revocation.ID}
		return model.EtcdRequest{Type: model.LeaseRevoke, LeaseRevoke: request}, err
	case "LeaseExpire":
		// etcd's model has no expiry, and its traffic grants leases for two hours.
		return model.EtcdRequest{}, errors.New("a lease expired before its time")
	default:
		return model.EtcdRequest{}, errors.New("etcd's traffic causes no such command")
	}
}

// asTxn wraps a single write, as etcd's model does.
func asTxn(operation model.EtcdOperation) model.EtcdRequest {
	txn := &model.TxnRequest{OperationsOnSuccess: []model.EtcdOperation{operation}}
	return model.EtcdRequest{Type: model.Txn, Txn: txn}
}

func toTxn(txn *pb.TxnRequest) (model.EtcdRequest, error) {
	conditions, conditionErr := convertAll(txn.Compare, toCondition)
	onSuccess, successErr := convertAll(txn.Success, toOperation)
	onFailure, failureErr := convertAll(txn.Failure, toOperation)

	request := &model.TxnRequest{Conditions: conditions, OperationsOnSuccess: onSuccess, OperationsOnFailure: onFailure}
	return model.EtcdRequest{Type: model.Txn, Txn: request}, errors.Join(conditionErr, successErr, failureErr)
}

func convertAll[From, To any](items []From, convert func(From) (To, error)) ([]To, error) {
	var converted []To
	for _, item := range items {
		one, err := convert(item)
		if err != nil {
			return nil, err
		}
		converted = append(converted, one)
	}
	return converted, nil
}

func toCondition(compare *pb.Compare) (model.EtcdCondition, error) {
	hasKnownTarget := compare.Target == pb.Compare_MOD || compare.Target == pb.Compare_VERSION
	if compare.Result != pb.Compare_EQUAL || !hasKnownTarget {
		return model.EtcdCondition{}, fmt.Errorf("etcd's model has no such condition condition=%v", compare)
	}
	return model.EtcdCondition{
		Key:              string(compare.Key),
		ExpectedRevision: compare.GetModRevision(),
		ExpectedVersion:  compare.GetVersion(),
	}, nil
}

func toOperation(operation *pb.RequestOp) (model.EtcdOperation, error) {
	switch request := operation.Request.(type) {
	case *pb.RequestOp_RequestRange:
		return toRange(request.RequestRange), nil
	case *pb.RequestOp_RequestPut:
		return toPut(request.RequestPut), nil
	case *pb.RequestOp_RequestDeleteRange:
		return toDelete(request.RequestDeleteRange), nil
	default:
		return model.EtcdOperation{}, fmt.Errorf("etcd's model has no such operation operation=%v", operation)
	}
}

func toRange(read *pb.RangeRequest) model.EtcdOperation {
	options := model.RangeOptions{
		Start:    string(read.Key),
		End:      string(read.RangeEnd),
		Limit:    read.Limit,
		KeysOnly: read.KeysOnly,
	}
	return model.EtcdOperation{Type: model.RangeOperation, Range: options}
}

func toPut(put *pb.PutRequest) model.EtcdOperation {
	options := model.PutOptions{Key: string(put.Key), Value: model.ToValueOrHash(string(put.Value)), LeaseID: put.Lease}
	return model.EtcdOperation{Type: model.PutOperation, Put: options}
}

func toDelete(deletion *pb.DeleteRangeRequest) model.EtcdOperation {
	return model.EtcdOperation{Type: model.DeleteOperation, Delete: model.DeleteOptions{Key: string(deletion.Key)}}
}
