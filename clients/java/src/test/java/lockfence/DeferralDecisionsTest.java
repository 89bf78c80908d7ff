package lockfence;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.CompletableFuture.completedFuture;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.gson.Gson;
import com.google.gson.annotations.SerializedName;
import java.io.IOException;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeoutException;
import java.util.function.Predicate;
import lockfence.kit.Programs;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** The section {@code deferral} of the table that all libraries run, and when deferring ends. */
class DeferralDecisionsTest {
    private static final int MANY = 8;
    private static final Request ACQUIRE = Request.of("LOCK.ACQUIRE", "a", "owner", 1000);
    private static final Request WRITE = Request.of("FENCE.WRITE", "a", 7, "key", 1);
    private static final Map<String, Request> REQUESTS = Map.of(
            "acquire", ACQUIRE,
            "poll", ACQUIRE.with("KEEP", 4000),
            "wait", ACQUIRE.with("KEEP", 4000, "WAIT", 1000),
            "extend", Request.of("LOCK.EXTEND", "a", "owner", 1000),
            "release", Request.of("LOCK.RELEASE", "a", "owner"),
            "write", WRITE,
            "check", Request.of("FENCE.CHECK", "a", 7),
            "probe", Request.of("FENCE.CHECK", "a", 7, "PROBE"));

    record Table(Section deferral) {}

    record Section(List<Choice> requests, List<Course> confirmations) {}

    record Choice(
            String name,
            @SerializedName("null_receipt") boolean nullReceipt,
            int open,
            String request,
            boolean defers) {}

    record Course(String name, List<Step> steps) {}

    record Step(
            String arrives,
            String receipt,
            String answers,
            String with,
            int confirms,
            List<String> confirmed,
            @SerializedName("in_doubt") List<String> inDoubt) {}

    private record Confirm(Request request, CompletableFuture<Object> reply) {}

    private final List<Confirm> confirms = new CopyOnWriteArrayList<>();
    private final Receipts receipts = new Receipts(this::awaitAnswer, Arrays::hashCode);
    private final Deferral deferral = new Deferral(receipts);

    private static Section section() throws IOException {
        String text = Files.readString(Programs.ROOT.resolve("clients/conformance/shared/decisions.json"));
        return new Gson().fromJson(text, Table.class).deferral;
    }

    static List<Choice> requests() throws IOException {
        return section().requests;
    }

    static List<Course> confirmations() throws IOException {
        return section().confirmations;
    }

    @ParameterizedTest
    @MethodSource("requests")
    void aRequest(Choice choice) {
        connect(choice.open);
        if (choice.nullReceipt) {
            assertEquals("OK", arrive("a", null).join());
        }
        assertEquals(choice.defers, formOf(REQUESTS.get(choice.request)) == Form.DEFERRED, choice.name);
    }

    @ParameterizedTest
    @MethodSource("confirmations")
    void aConfirmation(Course course) throws Exception {
        connect(MANY);
        Map<String, CompletableFuture<Object>> results = new TreeMap<>();
        for (Step step : course.steps) {
            if (step.arrives != null) {
                results.put(step.arrives, arrive("a", step.receipt));
            } else {
                answer(step.answers, step.with);
            }
            List<String> confirmed = Objects.requireNonNullElse(step.confirmed, List.of());
            List<String> inDoubt = Objects.requireNonNullElse(step.inDoubt, List.of());
            eventually(() -> confirms.size() >= step.confirms
                    && namesOf(results, CompletableFuture::isDone).size() >= confirmed.size() + inDoubt.size());
            assertEquals(step.confirms, confirms.size(), course.name);
            assertEquals(confirmed, namesOf(results, result -> result.isDone() && !result.isCompletedExceptionally()));
            assertEquals(inDoubt, namesOf(results, CompletableFuture::isCompletedExceptionally));
            confirmed.forEach(name -> assertEquals("OK", results.get(name).join()));
            inDoubt.forEach(name -> assertInDoubt(results.get(name)));
        }
    }

    @Test
    void aConfirmationWhoseSlotHasMovedTriesAnotherKey() throws Exception {
        connect(MANY);
        var unused = arrive("first", "r1");
        eventually(() -> confirms.size() == 1);
        var moved = List.of(arrive("moved", "r1"), arrive("moved", "r1"));
        var stayed = arrive("stayed", "r1");
        answer("r1", "OK");
        eventually(() -> confirms.size() == 2);
        answer(
                "r1",
                "NOREPLICAS this receipt is from another primary, so its transaction may or may not have been kept");
        eventually(() -> confirms.size() == 3);
        assertEquals("stayed", new String(confirms.get(2).request.key(), UTF_8));
        answer("r1", "OK");
        assertEquals("OK", stayed.get());
        moved.forEach(result -> assertEquals("OK", result.join()));
    }

    @Test
    void aConfirmationCoversAResultThatArrivedInTimeButWasHandedInLate() throws Exception {
        connect(MANY);
        var slowThread = new CompletableFuture<Object>();
        var early = deferral.send(WRITE, (form, onReply) -> {
            onReply.run();
            return slowThread;
        });
        var unused = arrive("a", "r1");
        eventually(() -> confirms.size() == 1);
        Deadline sent = Deadline.now();
        slowThread.complete(List.of("r1", "OK"));
        var late = arrive("a", "r1");

        receipts.noteReply(Request.confirmation("a", 1, "r2"), sent, "OK");
        receipts.noteReply(confirms.get(0).request, sent, "QUEUED");
        assertFalse(early.isDone());
        receipts.noteReply(confirms.get(0).request, sent, "OK");
        assertEquals("OK", early.getNow(null));

        answer("r1", "OK");
        eventually(() -> confirms.size() == 2);
        assertFalse(late.isDone());
        answer("r1", "OK");
        assertEquals("OK", late.get());
    }

    @Test
    void onlyOkConfirms() throws Exception {
        connect(MANY);
        for (Object reply : Arrays.asList("QUEUED", 1L, null, List.of("OK"))) {
            var result = arrive("a", "r1");
            eventually(() -> confirms.size() == 1);
            confirms.remove(0).reply.complete(reply);
            assertInDoubt(result);
        }
    }

    @Test
    void aForbiddenConfirmationEndsDeferringForGood() throws Exception {
        connect(MANY);
        var result = arrive("a", "r1");
        eventually(() -> confirms.size() == 1);
        answer("r1", "NOPERM this user has no permissions to run the 'FENCE.CHECK' command");
        assertInDoubt(result);
        assertEquals(Form.PLAIN, formOf(WRITE));
        connect(MANY);
        assertEquals(Form.PLAIN, formOf(WRITE));
    }

    @Test
    void aSilentServerCostsAllResultsOneTimeout() throws Exception {
        connect(MANY);
        var first = arrive("a", "r1");
        eventually(() -> confirms.size() == 1);
        var gathered = arrive("a", "r1");
        confirms.get(0).reply.completeExceptionally(UnavailableException.unanswered(new TimeoutException()));
        assertInDoubt(first);
        assertInDoubt(gathered);
        assertEquals(1, confirms.size());
    }

    @Test
    void onlyALoneRequestIsHeld() {
        connect(0);
        assertEquals(List.of(Form.PLAIN, Form.DEFERRED), List.of(formOf(WRITE), formOf(WRITE)));
    }

    @Test
    void aFencesWriteIsNotDeferred() {
        connect(MANY);
        assertEquals(Form.PLAIN, formOf(WRITE.atFence()));
    }

    @Test
    void aReplyWithoutAReceiptEndsDeferring() {
        connect(MANY);
        assertEquals("OK", arrive("a", null).join());
        assertEquals(Form.PLAIN, formOf(WRITE));
    }

    private void connect(int open) {
        deferral.setAllowed(true);
        for (int number = 0; number < open; number++) {
            var unused = formOf(WRITE);
        }
    }

    /** The request stays open. */
    private Form formOf(Request request) {
        List<Form> forms = new ArrayList<>();
        var unused = deferral.send(request, (form, onReply) -> {
            forms.add(form);
            return new CompletableFuture<>();
        });
        return forms.get(0);
    }

    private CompletableFuture<Object> arrive(String lock, String receipt) {
        return deferral.send(
                Request.of("FENCE.WRITE", lock, 7, "key", 1),
                (form, onReply) -> completedFuture(Arrays.asList(receipt, "OK")));
    }

    private Object awaitAnswer(Request request) {
        Confirm confirm = new Confirm(request, new CompletableFuture<>());
        confirms.add(confirm);
        return Background.join(confirm.reply);
    }

    private void answer(String receipt, String reply) {
        Confirm open = confirms.stream()
                .filter(confirm -> confirm.request.receipt().equals(receipt) && !confirm.reply.isDone())
                .findFirst()
                .orElseThrow();
        if (reply.equals("OK")) {
            open.reply.complete(reply);
        } else {
            open.reply.completeExceptionally(ServerErrors.toException(reply));
        }
    }

    private static List<String> namesOf(
            Map<String, CompletableFuture<Object>> results, Predicate<CompletableFuture<Object>> condition) {
        return results.keySet().stream()
                .filter(name -> condition.test(results.get(name)))
                .toList();
    }

    private static void assertInDoubt(CompletableFuture<Object> result) {
        var failure = assertThrows(UnavailableException.class, () -> Background.join(result));
        assertTrue(failure.mayHaveRun());
        assertFalse(ServerErrors.hasCode(failure, "NOREPLICAS"));
    }
}
