package main

import (
	"context"
	"log"
	"net/http"
	"strconv"

	"github.com/aws/aws-sdk-go-v2/aws"
	awssqs "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
)

// A request has at most ten messages, so SQS clients get their throughput from concurrent requests.
const batchSize, requests = 10, 20

// sqs uses one standard queue for each name.
type sqs struct {
	client *awssqs.Client
	urls   map[string]*string
}

func sqsActions(a access) actions {
	credentials := func(context.Context) (aws.Credentials, error) {
		return aws.Credentials{AccessKeyID: a.KeyID, SecretAccessKey: a.Secret}, nil
	}
	q := sqs{urls: map[string]*string{}, client: awssqs.New(awssqs.Options{
		BaseEndpoint: &a.Addresses[0],
		Region:       "us-east-1",
		Credentials:  aws.CredentialsProviderFunc(credentials),
		HTTPClient:   &http.Client{Transport: &http.Transport{TLSClientConfig: a.tls(), MaxIdleConnsPerHost: requests}},
	})}
	return actions{
		"create": q.create, "count": q.count, "delete": q.delete,
		"write": inBatches(q.send), "call": q.call, "work": inBatches(q.receive),
	}
}

// inBatches repeats a request concurrently. The request returns its number of messages.
func inBatches(request func(*step) int) func(*step) {
	return func(s *step) {
		s.Callers = requests
		s.concurrently(func(int) {
			for s.add(request(s)) {
			}
		})
	}
}

func succeeded(failures []types.BatchResultErrorEntry) {
	for _, failure := range failures {
		log.Panic(*failure.Code)
	}
}

func (q sqs) create(s *step) {
	q.urls[s.Name] = must(q.client.CreateQueue(ctx, &awssqs.CreateQueueInput{QueueName: &s.Name})).QueueUrl
}

func (q sqs) delete(s *step) {
	must(q.client.DeleteQueue(ctx, &awssqs.DeleteQueueInput{QueueUrl: q.urls[s.Name]}))
}

func (q sqs) count(s *step) {
	const visible = types.QueueAttributeNameApproximateNumberOfMessages
	request := awssqs.GetQueueAttributesInput{QueueUrl: q.urls[s.Name], AttributeNames: []types.QueueAttributeName{visible}}
	s.add(must(strconv.Atoi(must(q.client.GetQueueAttributes(ctx, &request)).Attributes[string(visible)])))
}

func (q sqs) call(s *step) {
	s.repeat(func() {
		must(q.client.SendMessage(ctx, &awssqs.SendMessageInput{QueueUrl: q.urls[s.Name], MessageBody: new(string(s.value()))}))
	})
}

func (q sqs) send(s *step) int {
	request := awssqs.SendMessageBatchInput{QueueUrl: q.urls[s.Name]}
	for index := range batchSize {
		request.Entries = append(request.Entries, types.SendMessageBatchRequestEntry{
			Id: new(strconv.Itoa(index)), MessageBody: new(string(s.value())), DelaySeconds: int32(s.DelayMs / 1000),
		})
	}
	succeeded(must(q.client.SendMessageBatch(ctx, &request)).Failed)
	return batchSize
}

func (q sqs) receive(s *step) int {
	url := q.urls[s.Name]
	received := must(q.client.ReceiveMessage(ctx, &awssqs.ReceiveMessageInput{QueueUrl: url, MaxNumberOfMessages: batchSize}))
	request := awssqs.DeleteMessageBatchInput{QueueUrl: url}
	for index, message := range received.Messages {
		entry := types.DeleteMessageBatchRequestEntry{Id: new(strconv.Itoa(index)), ReceiptHandle: message.ReceiptHandle}
		request.Entries = append(request.Entries, entry)
	}
	if len(request.Entries) > 0 {
		succeeded(must(q.client.DeleteMessageBatch(ctx, &request)).Failed)
	}
	return len(request.Entries)
}
