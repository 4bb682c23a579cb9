package pgoutbox.springtests.shop;

import jakarta.persistence.Entity;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import jakarta.persistence.PostPersist;
import jakarta.persistence.PostUpdate;
import jakarta.persistence.PrePersist;
import jakarta.persistence.PreUpdate;
import jakarta.persistence.Table;
import jakarta.persistence.Transient;
import java.util.function.Consumer;
import org.hibernate.annotations.TenantId;

@Entity
@Table(name = "notes")
@SuppressWarnings("UnusedVariable") // Hibernate reads the fields.
public class Note {
    @Id
    @GeneratedValue(strategy = GenerationType.IDENTITY)
    private Long id;

    @TenantId
    private String tenant;

    private String name;

    @Transient
    private Consumer<String> callbacks = callback -> {};

    protected Note() {}

    public Note(String name) {
        this.name = name;
    }

    /** The consumer gets the name of each of JPA's callbacks. */
    public Note(String name, Consumer<String> callbacks) {
        this.name = name;
        this.callbacks = callbacks;
    }

    public void rename(String newName) {
        name = newName;
    }

    @PrePersist
    void prePersist() {
        callbacks.accept("PrePersist");
    }

    @PostPersist
    void postPersist() {
        callbacks.accept("PostPersist");
    }

    @PreUpdate
    void preUpdate() {
        callbacks.accept("PreUpdate");
    }

    @PostUpdate
    void postUpdate() {
        callbacks.accept("PostUpdate");
    }
}
