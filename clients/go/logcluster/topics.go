package logcluster

import (
	"context"

	pb "logcluster.example/clients/go/logclusterv1"
)

// TopicConfig describes a topic to create. Only Name is required.
type TopicConfig struct {
	Name              string
	Partitions        int32             // the default is the cluster's
	ReplicationFactor int32             // the default is the cluster's
	Config            map[string]string // settings such as "retention.ms"
	// ExistOK describes an existing topic, unchanged, instead of failing with [ErrTopicAlreadyExists].
	ExistOK bool
}

// TopicInfo describes an existing topic.
type TopicInfo struct {
	Name       string
	Partitions []PartitionInfo
	Config     map[string]string // the effective settings; empty without the right to see them
}

// PartitionInfo says which brokers have a partition.
type PartitionInfo struct {
	Partition int32
	Leader    int32 // -1 while the partition is offline
	Replicas  []int32
	InSync    []int32
}

// PartitionLag says how far a group is behind in one partition.
type PartitionLag struct {
	Topic     string
	Partition int32
	EndOffset int64
	Lag       int64 // for a queue, its unfinished records
}

// CreateTopic returns when the new topic accepts records.
func (c *Client) CreateTopic(ctx context.Context, topic TopicConfig) (TopicInfo, error) {
	request, response := &pb.CreateTopicRequest{
		Name: topic.Name, Partitions: topic.Partitions, ReplicationFactor: topic.ReplicationFactor,
		Config: topic.Config, ExistOk: topic.ExistOK,
	}, &pb.CreateTopicResponse{}
	err := c.retry(ctx, c.config.Timeout, func(op *operation) error {
		request.IsRetry = op.uncertain
		return op.call(pb.MessagingService_CreateTopic_FullMethodName, request, response)
	})
	return topicInfo(response.Topic), err
}

// DescribeTopic returns a topic's partitions and settings.
func (c *Client) DescribeTopic(ctx context.Context, name string) (TopicInfo, error) {
	response := &pb.DescribeTopicResponse{}
	err := c.invoke(ctx, pb.MessagingService_DescribeTopic_FullMethodName, &pb.DescribeTopicRequest{Name: name}, response)
	return topicInfo(response.Topic), err
}

// Lag reports how far a consumer group or a queue is behind. It fails if any partition's lag is
// unknown, so the sum is never too low.
func (c *Client) Lag(ctx context.Context, group string) (lags []PartitionLag, err error) {
	response := &pb.DescribeLagResponse{}
	err = c.invoke(ctx, pb.MessagingService_DescribeLag_FullMethodName, &pb.DescribeLagRequest{Group: group}, response)
	for _, p := range response.Partitions {
		lags = append(lags, PartitionLag{p.Topic, p.Partition, p.EndOffset, p.Lag})
	}
	return lags, err
}

func topicInfo(topic *pb.TopicInfo) TopicInfo {
	info := TopicInfo{Name: topic.GetName(), Config: topic.GetConfig()}
	for _, p := range topic.GetPartitions() {
		leader := int32(-1)
		if p.LeaderId != nil {
			leader = *p.LeaderId
		}
		info.Partitions = append(info.Partitions, PartitionInfo{p.Partition, leader, p.ReplicaIds, p.InSyncReplicaIds})
	}
	return info
}
